- name: Install the key of the repository
  ansible.builtin.copy:
    src: "{{ pgherd_repository_key }}"
    dest: /etc/apt/keyrings/pgherd.asc
    mode: "644"

- name: Add the repository
  ansible.builtin.copy:
    content: |
      deb [signed-by=/etc/apt/keyrings/pgherd.asc] {{ pgherd_repository_url }}/apt stable main
    dest: /etc/apt/sources.list.d/pgherd.list
    mode: "644"

# Debian's packages start servers on the usual ports. A server that is already installed may be in use.
- name: Mask the services of packages that are not installed yet # noqa: command-instead-of-module
  ansible.builtin.command:
    cmd: systemctl mask {{ item.unit }}
    creates: "{{ item.binary }}"
  loop:
    - {unit: etcd.service, binary: /usr/bin/etcd}
    - {unit: postgresql.service, binary: /usr/lib/postgresql/*/bin/postgres}
  when: item.unit == 'etcd.service' or pgherd_is_database_server

- name: Install the packages with apt
  ansible.builtin.apt:
    name: "{{ pgherd_wanted_packages }}"
    install_recommends: false
    update_cache: true

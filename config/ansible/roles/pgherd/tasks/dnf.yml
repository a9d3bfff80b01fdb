# Untested: the test hosts run Debian.
- name: Install the key of the repository
  ansible.builtin.copy:
    src: "{{ pgherd_repository_key }}"
    dest: /etc/pki/rpm-gpg/RPM-GPG-KEY-pgherd
    mode: "644"

- name: Add the repository
  ansible.builtin.yum_repository:
    name: pgherd
    description: pgherd
    baseurl: "{{ pgherd_repository_url }}/yum"
    gpgkey: file:///etc/pki/rpm-gpg/RPM-GPG-KEY-pgherd
    gpgcheck: true
    repo_gpgcheck: true

- name: Install the packages with dnf
  ansible.builtin.dnf:
    name: "{{ pgherd_wanted_packages }}"

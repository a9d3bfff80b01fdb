- name: Read the configuration file
  ansible.builtin.slurp:
    src: "{{ pgherd_file }}"
  register: pgherd_local
  no_log: true

- name: Read the dynamic configuration
  ansible.builtin.command:
    argv: "{{ pgherd_client + ['show-config'] }}"
  register: pgherd_shared
  until: pgherd_shared.rc == 0
  retries: 5
  delay: 2
  changed_when: false
  check_mode: false
  no_log: true
  when: not pgherd_is_witness

# pg_hba lists the members by address. getent exits with 2 if one of the names is unknown.
- name: Resolve the addresses of the members
  ansible.builtin.command:
    argv: "{{ ['getent', 'ahosts', '--'] + pgherd_member_hosts }}"
  register: pgherd_resolved
  changed_when: false
  failed_when: pgherd_resolved.rc not in [0, 2]
  check_mode: false
  when: not pgherd_is_witness

- name: Compare the inventory with the cluster
  ansible.builtin.set_fact:
    pgherd_unapplied: "{{ pgherd_unapplied + pgherd_cluster | pgherd_differences(pgherd_own, pgherd_dynamic, pgherd_machine) }}"
  vars:
    pgherd_own: "{{ pgherd_local.content | b64decode | from_yaml }}"
    pgherd_dynamic: "{{ pgherd_shared.stdout | default('{}') | from_yaml }}"
    pgherd_facts: "{{ pgherd_cluster.members | map('extract', hostvars) | map(attribute='ansible_facts', default={}) }}"
    pgherd_machine:
      file: "{{ pgherd_file }}"
      unit: "{{ pgherd_unit }}"
      site: "{{ pgherd_site }}"
      address: "{{ pgherd_address }}"
      memory_mb: "{{ ansible_facts.memtotal_mb }}"
      # pgherd.yml may configure a further one.
      clusters: "{{ pgherd_clusters | length + 1 }}"
      member_addresses: >-
        {{ pgherd_member_hosts + pgherd_resolved.stdout_lines | default([]) | map('split') | map('first')
           + pgherd_facts | map(attribute='all_ipv4_addresses', default=[]) | flatten
           + pgherd_facts | map(attribute='all_ipv6_addresses', default=[]) | flatten }}

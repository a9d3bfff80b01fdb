- name: Check the variables
  ansible.builtin.assert:
    that:
      - pgherd_repository_url | length > 0
      - pgherd_repository_key | length > 0
      - ansible_facts.pkg_mgr in ['apt', 'dnf', 'dnf5']
    fail_msg: Set pgherd_repository_url and pgherd_repository_key. The host must have apt or dnf.
    quiet: true

- name: Install the packages on Debian
  ansible.builtin.import_tasks: apt.yml
  when: ansible_facts.pkg_mgr == 'apt'

- name: Install the packages on RHEL
  ansible.builtin.import_tasks: dnf.yml
  when: ansible_facts.pkg_mgr != 'apt'

- name: Reset the list of differences
  ansible.builtin.set_fact:
    pgherd_unapplied: []

# Ansible logs the items of a loop, so they are only the names.
- name: Set up each cluster
  ansible.builtin.include_tasks: cluster.yml
  loop: "{{ pgherd_clusters | list }}"
  loop_control: {loop_var: pgherd_scope}
  when: inventory_hostname in pgherd_machines

# At the end, so that a difference prevents neither another cluster nor a new member.
- name: Check that the clusters match the inventory
  ansible.builtin.assert:
    that: pgherd_unapplied | length == 0
    fail_msg: >-
      {{ ['The role does not reconfigure an existing cluster, and these variables are NOT in effect:'] + pgherd_unapplied
         + ['If the cluster is correct, change the inventory, or list the variable in the key unmanaged of that cluster.'] }}
    quiet: true

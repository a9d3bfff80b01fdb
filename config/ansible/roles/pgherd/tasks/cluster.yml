- name: Check for the configuration file and the database of {{ pgherd_scope }}
  ansible.builtin.stat:
    path: "{{ item }}"
    get_checksum: false
  loop:
    - "{{ pgherd_file }}"
    - "{{ pgherd_cluster.options.data_dir | default('~postgres/pgherd-' ~ pgherd_scope) }}/PG_VERSION"
  register: pgherd_found

- name: Record the state of this machine
  ansible.builtin.set_fact:
    pgherd_state:
      name: "{{ inventory_hostname }}"
      entry: "{{ inventory_hostname }}={{ pgherd_address }}"
      has_file: "{{ pgherd_found.results[0].stat.exists }}"
      has_data: "{{ pgherd_found.results[1].stat.exists }}"

# A fact, because the decision must not change if a machine fails during the run.
- name: Decide whether the cluster is new
  ansible.builtin.set_fact:
    pgherd_is_new: "{{ pgherd_states | rejectattr('has_file') | length > 0 and pgherd_states | selectattr('has_data') | length == 0 }}"

- name: Create the cluster
  ansible.builtin.import_tasks: create.yml
  any_errors_fatal: true
  when: pgherd_is_new and not ansible_check_mode

- name: Start the configured machines
  ansible.builtin.import_tasks: start.yml
  when: pgherd_is_new or pgherd_state.has_file

- name: Add the machine to the existing cluster
  ansible.builtin.include_tasks: add.yml
  when: not pgherd_is_new and not pgherd_state.has_file and not ansible_check_mode

- name: Wait until the member is the primary or is streaming
  ansible.builtin.command:
    argv: "{{ pgherd_client + ['list', '--format=json'] }}"
  register: pgherd_list
  until: >-
    pgherd_list.rc == 0 and pgherd_list.stdout | from_json | selectattr('Member', '==', inventory_hostname)
    | map(attribute='State') | select('in', ['streaming', 'running'] if pgherd_is_leader else ['streaming']) | length > 0
  vars:
    pgherd_is_leader: "{{ inventory_hostname in pgherd_list.stdout | from_json | selectattr('Role', 'search', 'Leader') | map(attribute='Member') }}"
  retries: "{{ pgherd_retries }}"
  delay: 2
  changed_when: false
  when: not pgherd_is_witness and not ansible_check_mode

- name: Wait until the witness votes
  ansible.builtin.command:
    argv: "{{ pgherd_client + ['store', 'status', '--format=json'] }}"
  register: pgherd_store
  until: >-
    pgherd_store.rc == 0 and inventory_hostname in
    (pgherd_store.stdout | from_json).members | selectattr('healthy') | selectattr('state', '==', 'voter') | map(attribute='name')
  retries: "{{ pgherd_retries }}"
  delay: 2
  changed_when: false
  when: pgherd_is_witness and not ansible_check_mode

- name: Compare the inventory with the cluster
  ansible.builtin.import_tasks: compare.yml
  when: pgherd_state.has_file or not ansible_check_mode

# The token comes from the primary, because another member may have missed a rotation. It never lets
# a machine create a database, not even the former first member.
- name: Add the machine with a token from the primary
  vars:
    pgherd_sources: "{{ pgherd_states | selectattr('has_file') | selectattr('has_data') | map(attribute='name') }}"
    pgherd_leaders: "{{ pgherd_members.stdout | from_json | selectattr('Role', 'search', 'Leader') | map(attribute='Member') }}"
  block:
    - name: Check that a member can print a token
      ansible.builtin.assert:
        that: pgherd_sources | length > 0
        fail_msg: >-
          Cluster {{ pgherd_scope }} has a database, but no member in this run has both a database and {{ pgherd_file }}.
          Include a running member in the run, or restore its file.
        quiet: true

    - name: Wait for a primary among the hosts of this run
      ansible.builtin.command:
        argv: "{{ pgherd_client + ['list', '--format=json'] }}"
      delegate_to: "{{ pgherd_sources | first }}"
      register: pgherd_members
      until: pgherd_members.rc == 0 and pgherd_leaders | intersect(pgherd_sources) | length > 0
      retries: "{{ pgherd_retries }}"
      delay: 2
      changed_when: false

    - name: Read the dynamic configuration
      ansible.builtin.command:
        argv: "{{ pgherd_client + ['show-config'] }}"
      delegate_to: "{{ pgherd_leaders | first }}"
      register: pgherd_config
      changed_when: false
      no_log: true

    # A cluster runs one member change at a time.
    - name: Run pgherd join-token
      ansible.builtin.command:
        argv: "{{ pgherd_client + ['join-token', pgherd_state.entry] + pgherd_role + pgherd_mode }}"
      vars:
        pgherd_dynamic: "{{ pgherd_config.stdout | from_yaml }}"
        pgherd_choice: "{{ pgherd_cluster.options.without_standby | default('wait' if pgherd_cluster.members | length > 2 else '') }}"
        # Only a single database without a chosen mode gets one. Any other cluster keeps its mode.
        pgherd_mode: >-
          {{ ['--without-standby', pgherd_choice]
             if pgherd_choice and pgherd_dynamic.pgherd_mode_for_databases | default(0) == 1 and 'synchronous_mode_strict' not in pgherd_dynamic
             and pgherd_dynamic.synchronous_mode | default(true) | string | lower not in ['false', 'off', 'no', '0'] else [] }}
        pgherd_role: "{{ ['--witness'] if pgherd_is_witness else ['--voter'] if pgherd_voter | bool else [] }}"
      delegate_to: "{{ pgherd_leaders | first }}"
      throttle: 1
      register: pgherd_invited
      changed_when: pgherd_invited.rc == 0
      failed_when: false
      no_log: true

    - name: Configure the machine
      ansible.builtin.import_tasks: join.yml
      vars:
        pgherd_token: "{{ pgherd_invited }}"
        pgherd_joins: true

    - name: Start the machine
      ansible.builtin.import_tasks: start.yml

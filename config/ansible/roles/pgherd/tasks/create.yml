# Only the first member's file lets it create a database. That file is written only if every machine
# shows that the cluster does not exist.
- name: Refuse to create a cluster that may already exist
  ansible.builtin.assert:
    that:
      - pgherd_machines | difference(ansible_play_batch) | length == 0
      - hostvars[pgherd_first].pgherd_state.has_file or pgherd_states | selectattr('has_file') | length == 0
    fail_msg: >-
      Cluster {{ pgherd_scope }} was not created, because it may already exist.
      Machines that are unreachable, have failed or are excluded: {{ pgherd_machines | difference(ansible_play_batch) | join(', ') or 'none' }}.
      Machines with {{ pgherd_file }}: {{ pgherd_states | selectattr('has_file') | map(attribute='name') | join(', ') or 'none' }}.
      Include all machines in the run. If the cluster has never had any data, remove those files.
    quiet: true

- name: Refuse to duplicate the cluster of pgherd.service # noqa: risky-shell-pipe
  ansible.builtin.shell:
    cmd: |
      cmp -s /usr/share/pgherd/pgherd.yml /etc/pgherd/pgherd.yml && exit
      grep -Eqs "^scope: *[\"']?"{{ pgherd_scope | regex_escape | quote }}"[\"']?( |$)" /etc/pgherd/pgherd.yml || exit 0
      echo "/etc/pgherd/pgherd.yml has this cluster's name, and the role does not manage that file; choose another name" >&2
      exit 1
  changed_when: false

# After an interrupted run, init prints the same token again. Ansible's keyword `environment` would
# put the secrets into a command line, so they go through standard input.
- name: Configure the first member
  ansible.builtin.command:
    argv: "{{ ['sh', '-c', 'eval \"$(cat)\" && exec \"$@\"', 'sh'] + pgherd_init + pgherd_arguments.splitlines() }}"
    stdin: |
      {% for name, value in (pgherd_cluster.secrets | default({})).items() %}
      export {{ name }}={{ value | quote }}
      {% endfor %}
      :
  vars:
    pgherd_arguments: |
      --scope={{ pgherd_scope }}
      --members={{ pgherd_cluster.members | map('extract', hostvars, ['pgherd_state', 'entry']) | join(',') }}
      {% if 'witness' in pgherd_cluster %}
      --witness={{ hostvars[pgherd_cluster.witness].pgherd_state.entry }}
      {% endif %}
      {% for name, value in (pgherd_cluster.options | default({})).items() if value is not false %}
      --{{ name | replace('_', '-') }}{{ '' if value is true else '=' ~ [value] | flatten | join(',') }}
      {% endfor %}
  register: pgherd_created
  changed_when: pgherd_created.rc == 0 and not pgherd_state.has_file
  failed_when: false
  no_log: true
  when: inventory_hostname == pgherd_first

- name: Configure the other machines
  ansible.builtin.import_tasks: join.yml
  vars:
    pgherd_token: "{{ hostvars[pgherd_first].pgherd_created }}"
    pgherd_joins: "{{ inventory_hostname != pgherd_first and not pgherd_state.has_file }}"

# pgherd_token is the result of the command that has printed the token. no_log also hides errors, so
# separate tasks report standard error, which never contains a secret.
- name: Check that a token was printed
  ansible.builtin.assert:
    that: pgherd_token.rc | default(1) == 0
    fail_msg: "{{ pgherd_token.stderr | default('', true) or 'The command that prints the join token could not be run.' }}"
    quiet: true
  when: not pgherd_state.has_file

- name: Run pgherd init --join
  ansible.builtin.command:
    argv: "{{ pgherd_init + ['--join'] + (['--bin-dir', pgherd_bin_dir] if pgherd_bin_dir else []) }}"
    stdin: "{{ pgherd_token.stdout }}"
  vars:
    # The token does not carry this option.
    pgherd_bin_dir: "{{ pgherd_cluster.options.bin_dir | default('') }}"
  register: pgherd_joined
  changed_when: pgherd_joined.rc == 0
  failed_when: false
  no_log: true
  when: pgherd_joins

- name: Check that the machine was configured
  ansible.builtin.assert:
    that: pgherd_joined.rc | default(1) == 0
    fail_msg: "{{ pgherd_joined.stderr | default('', true) or 'pgherd init --join could not be run.' }}"
    quiet: true
  when: pgherd_joins

- name: Enable and start the service
  ansible.builtin.systemd_service:
    name: "{{ 'pgherd-witness' if pgherd_is_witness else 'pgherd' }}@{{ pgherd_scope }}.service"
    enabled: true
    state: started

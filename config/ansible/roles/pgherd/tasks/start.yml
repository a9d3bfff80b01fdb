- name: Enable and start the service
  ansible.builtin.systemd_service:
    name: "{{ pgherd_unit }}.service"
    enabled: true
    state: started

# ansible-playbook -i inventory.yml playbook.yml
- name: Set up pgherd
  hosts: pgherd
  become: true
  roles: [pgherd]

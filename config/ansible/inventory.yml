# Two production clusters on three servers. docs/start/ansible.md describes the variables.
pgherd:
  children:
    databases:
      hosts:
        pg1: {ansible_host: 10.0.0.1}
        pg2: {ansible_host: 10.0.0.2}
        pg3: {ansible_host: 10.0.0.3}
  vars:
    # Without pipelining, Ansible writes the join token to a temporary file on each host.
    ansible_pipelining: true
    # Fill in the address of your repository, and put its public key beside this file.
    pgherd_repository_url: ""
    pgherd_repository_key: "{{ inventory_dir }}/pgherd.asc"
    pgherd_clusters:
      shop:
        members: "{{ groups.databases }}"
        options:
          virtual_ip: 10.0.0.10
          database: shop
          allow: [10.0.0.0/24]
          memory: 1GB
          data_dir: /data/shop/postgresql
          store_dir: /var/lib/pgherd-store-shop
          backup: /mnt/backup/shop
      billing:
        members: "{{ groups.databases }}"
        options:
          virtual_ip: 10.0.0.11
          database: billing
          allow: [10.0.0.0/24]
          memory: 1GB
          data_dir: /data/billing/postgresql
          store_dir: /var/lib/pgherd-store-billing
          backup: /mnt/backup/billing

# docs/start/ansible.md describes these variables.
pgherd_repository_url: ""
pgherd_repository_key: ""
pgherd_clusters: {}

pgherd_packages: [pgherd, "{{ 'etcd-server' if ansible_facts.pkg_mgr == 'apt' else 'etcd' }}"]
pgherd_database_packages: ["{{ 'postgresql' if ansible_facts.pkg_mgr == 'apt' else 'postgresql-server' }}", pgbackrest]
# In seconds. Includes the clone of a new member.
pgherd_timeout: 600

pgherd_address: "{{ ansible_host | default(inventory_hostname) }}"
pgherd_site: ""
pgherd_voter: false

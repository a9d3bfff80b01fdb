pgherd_is_database_server: "{{ inventory_hostname in pgherd_clusters.values() | map(attribute='members') | flatten }}"
pgherd_wanted_packages: "{{ pgherd_packages + (pgherd_database_packages if pgherd_is_database_server else []) }}"
pgherd_retries: "{{ pgherd_timeout | int // 2 }}"

# The remaining variables describe the cluster pgherd_scope.
pgherd_cluster: "{{ pgherd_clusters[pgherd_scope] }}"
pgherd_first: "{{ pgherd_cluster.members | first }}"
pgherd_machines: "{{ pgherd_cluster.members + ([pgherd_cluster.witness] if 'witness' in pgherd_cluster else []) }}"
pgherd_is_witness: "{{ inventory_hostname not in pgherd_cluster.members }}"
pgherd_file: /etc/pgherd/{{ pgherd_scope }}.yml
pgherd_client: [runuser, -u, postgres, --, pgherd, -c, "{{ pgherd_file }}"]
pgherd_init: "{{ ['pgherd', 'init', pgherd_file, '--name', inventory_hostname] + (['--site', pgherd_site] if pgherd_site else []) }}"
# Only of the machines that are reachable and within --limit.
pgherd_states: "{{ pgherd_machines | select('in', ansible_play_batch) | map('extract', hostvars, 'pgherd_state') }}"
pgherd_unit: "{{ 'pgherd-witness' if pgherd_is_witness else 'pgherd' }}@{{ pgherd_scope }}"
# Also of the members outside this run, for which the role's defaults are not available.
pgherd_member_hosts: >-
  {{ (pgherd_cluster.members | map('extract', hostvars) | map(attribute='pgherd_address', default='') | select
      + pgherd_cluster.members | map('extract', hostvars) | map(attribute='ansible_host', default='') | select
      + pgherd_cluster.members | reject('in', ansible_play_batch)
      + pgherd_states | map(attribute='entry') | map('split', '=') | map('last')) | map('pgherd_host') | unique }}

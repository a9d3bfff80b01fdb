# Prometheus configuration for pgherd clusters. Every node, including a witness, serves /metrics on its REST API.
global:
  scrape_interval: 15s

rule_files:
  - alerts.yml

scrape_configs:
  - job_name: pgherd
    # Each member lists its whole cluster, and Prometheus merges the equal targets. Prometheus keeps
    # the last list of a URL that fails, so delete the URL of a server that is gone for good. A DNS
    # name with the addresses of all members needs no edits at all.
    http_sd_configs:
      - url: http://pg1.example:8008/targets
      - url: http://pg2.example:8008/targets
      - url: http://pg3.example:8008/targets
    # Adds the scope and the name to `up`. The other metrics already have them. Do not copy the role
    # or the site: the lists can disagree about them, which would duplicate the series.
    honor_labels: true
    relabel_configs:
      - action: labelmap
        regex: __meta_pgherd_(scope|name)
    # If the REST API uses TLS, as after `pgherd init --members`. Each target has its own scheme.
    # tls_config: {ca_file: /etc/prometheus/pgherd-ca.crt}

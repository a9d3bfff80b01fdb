# Generated from config/helm by scripts/manifests.
# The agents' configuration file. Names, addresses and passwords come from the StatefulSet's
# environment. This ConfigMap must not have the cluster's labels, or `pgherd remove` deletes it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: demo-pgherd
data:
  pgherd.yml: |
    kubernetes:
      labels:
        application: pgherd
    restapi:
      listen: "*:8008"
    postgresql:
      listen: "*:5432"
      # The state directory, /var/lib/postgresql/pgherd.pgherd, is on the same volume.
      data_dir: /var/lib/postgresql/pgherd
      pgpass: /tmp/pgherd.pgpass
      authentication:
        superuser: {username: postgres}
        replication: {username: replicator}
      pg_hba:
        - local all all peer map=container
        - host all all all scram-sha-256
        - host replication replicator all scram-sha-256
      # The container's only user can have any name.
      pg_ident:
        - container /. postgres
    watchdog:
      mode: "off"
    bootstrap:
      initdb:
        - encoding: UTF8
        - data-checksums
      # Applies to a new cluster only. Change it later with `pgherd edit-config`.
      dcs:
        synchronous_mode: quorum
        # Commits wait while no standby is available.
        synchronous_mode_strict: true
        # The primary stays writable while the API server is unavailable.
        failsafe_mode: true
        failover_consumer_slots: true
        manage_synchronized_standby_slots: true
        invalidate_lagging_slots: true
        offload_clones: true
        synchronous_spare_count: 1
        analyze_after_promotion: true
        prewarm_standbys: true
        max_timelines_history: 1000
        postgresql:
          use_pg_rewind: true
          parameters: {"cron.use_background_workers":"on","hot_standby_feedback":"on","password_encryption":"scram-sha-256","restart_after_crash":"off"}
    log: {"deduplicate_heartbeat_logs":true}

# Alerts for pgherd clusters. The label `scope` is the cluster and `name` is the member.
# The `for` durations exceed a switchover, a restart or a failover with `ttl: 30`, so only the last
# alert fires on a successful failover. A major upgrade can stop servers for longer, so the rules
# exclude the members that it has stopped, and the PgherdUpgrade alerts cover those instead.
# `runbook` is a page of the manual, which the packages install below /usr/share/doc/pgherd.
groups:
  - name: pgherd
    rules:
      - alert: PostgresClusterHasNoLeader
        expr: |
          count by (scope) (max_over_time(pgherd_info[1h]))
            unless on (scope) (max by (scope) (pgherd_leader) == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.scope }} has no leader: applications cannot write"
          remedy: "Run `pgherd list` and `pgherd explain` on any node to see why no member is promoted."
          runbook: "docs/operate/no-primary.md"

      - alert: PostgresClusterHasTwoPrimaries
        expr: sum by (scope) (patroni_primary) > 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Possible split-brain: cluster {{ $labels.scope }} reports {{ $value }} primaries"
          remedy: "Stop the primary that `pgherd list` does not show as the leader, and preserve its data directory."
          runbook: "docs/operate/troubleshooting.md#the-cluster-has-two-primaries"

      - alert: PgherdAgentDown
        expr: up{job="pgherd"} == 0 unless on (instance) last_over_time(pgherd_drained[7d]) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The REST API of {{ $labels.instance }} is unreachable"
          remedy: "Check `systemctl status pgherd` and the agent's log on that node."
          runbook: "docs/operate/troubleshooting.md#the-agent-does-not-start"

      - alert: PostgresDown
        expr: |
          patroni_postgres_running == 0 and on (scope, name) patroni_is_paused == 0
            unless on (scope, name) pgherd_upgrade_planned_stop == 1
            unless on (scope, name) pgherd_drained == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "PostgreSQL on {{ $labels.name }} ({{ $labels.scope }}) is not running"
          remedy: "Run `pgherd explain` for that member to see what it is waiting for."
          runbook: "docs/operate/troubleshooting.md#postgresql-does-not-start"

      - alert: PostgresLoginRefused
        expr: pgherd_postgres_login_refused == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "PostgreSQL on {{ $labels.name }} ({{ $labels.scope }}) rejects the agent's connections"
          remedy: "The pgherd log shows the cause: password, pg_hba.conf or too many connections."
          runbook: "docs/operate/troubleshooting.md#the-rest-api-or-postgresql-rejects-a-connection"

      - alert: PostgresReplicaNotStreaming
        expr: |
          patroni_replica == 1 and on (scope, name) patroni_postgres_streaming == 0
            unless on (scope, name) patroni_postgres_in_archive_recovery == 1
            unless on (scope, name) pgherd_upgrade_planned_stop == 1
            and on (scope) pgherd_leader == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.name }} ({{ $labels.scope }}) is not streaming"
          remedy: "`pgherd list` shows the reason for the member."
          runbook: "docs/operate/troubleshooting.md#a-replica-is-not-streaming"

      - alert: PostgresReplicaLags
        expr: |
          max by (scope) (patroni_xlog_location)
            - on (scope) group_right () (patroni_xlog_replayed_location > 0 and on (scope, name) patroni_replica == 1)
            > 256 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Replica {{ $labels.name }} ({{ $labels.scope }}) is {{ $value | humanize1024 }}B behind"
          remedy: "Check for long-running queries on the replica, a slow disk or a slow network. See maximum_lag_on_failover."
          runbook: "docs/operate/troubleshooting.md#replication-lag-is-growing"

      # The slot of a standby that an upgrade keeps on the old version is inactive on purpose. It is
      # reported only once it retains more WAL than there is free disk space.
      - alert: PostgresStandbyClusterFailing
        expr: min by (scope, standby_cluster) (pgherd_standby_cluster_healthy) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The standby cluster {{ $labels.standby_cluster }} of {{ $labels.scope }} is unreachable, lagging or not replicating"
          remedy: "Run `pgherd status` at both sites."
          runbook: "docs/operate/standby-clusters.md#monitoring-a-standby-cluster"

      - alert: PostgresSlotRetainsWal
        expr: |
          pgherd_slot_retained_bytes > 10 * 1024 * 1024 * 1024
            unless on (scope, name, slot) pgherd_upgrade_kept_slot
          or (pgherd_slot_retained_bytes and on (scope, name, slot) pgherd_upgrade_kept_slot)
            > on (scope, name) group_left () min by (scope, name) (pgherd_disk_free_bytes)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Slot {{ $labels.slot }} on {{ $labels.name }} ({{ $labels.scope }}) retains {{ $value | humanize1024 }}B of WAL"
          remedy: "Start its consumer, or drop the slot. invalidate_lagging_slots keeps it from filling the volume."
          runbook: "docs/reference/events.md#slot-warnings"

      - alert: PostgresNoSynchronousStandby
        expr: |
          pgherd_leader == 1 and on (scope, name) pgherd_sync_mode > 0 and on (scope, name) pgherd_sync_standbys == 0
            unless on (scope, name) pgherd_upgrade_planned_stop == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.scope }} has no synchronous standby"
          remedy: "Commits are stored on the primary only, or block if synchronous_mode_strict is on. Restore a replica."
          runbook: "docs/operate/troubleshooting.md#a-replica-is-not-streaming"

      - alert: PostgresPendingRestart
        expr: patroni_pending_restart == 1
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "A parameter change on {{ $labels.name }} ({{ $labels.scope }}) requires a restart"
          remedy: "Run `pgherd restart CLUSTER MEMBER --pending` in a maintenance window."
          runbook: "docs/operate/upgrades.md#rolling-restart"

      - alert: PgherdMaintenanceModeForgotten
        expr: max by (scope) (patroni_is_paused) == 1
        for: 4h
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.scope }} is in maintenance mode: automatic failover is disabled"
          remedy: "Run `pgherd resume` to leave maintenance mode."
          runbook: "docs/operate/maintenance-mode.md#leaving-maintenance-mode"

      # Only `converting` takes longer with a large schema. Raise its offset if `pgherd upgrade --check`
      # estimates a pause of more than ten minutes.
      - alert: PgherdUpgradeBlocksWrites
        expr: |
          max by (scope, phase) (
            pgherd_upgrade_phase{phase=~"stopping|linking|switching|reverting"}
              or (pgherd_upgrade_phase{phase="converting"} and pgherd_upgrade_phase offset 25m))
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The major upgrade of cluster {{ $labels.scope }} is stuck in phase {{ $labels.phase }}: applications cannot write"
          remedy: "Run `pgherd explain`. Return to the old version with `pgherd upgrade --abort`, or with `--revert` in phase switching."
          runbook: "docs/operate/major-upgrade.md#if-the-upgrade-fails"

      - alert: PgherdUpgradeFailing
        expr: pgherd_upgrade_errors > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} ({{ $labels.scope }}) cannot complete the major upgrade"
          remedy: "`pgherd list` shows the error. WAL is not archived, and accumulates, while after_upgrade fails."
          runbook: "docs/operate/major-upgrade.md#if-the-upgrade-fails"

      - alert: PgherdUpgradeUnfinished
        expr: max by (scope) (pgherd_upgrade_phase)
        for: 24h
        labels: {severity: info}
        annotations:
          summary: "The major upgrade of cluster {{ $labels.scope }} has been unconfirmed or unfinished for a day"
          remedy: "Run `pgherd upgrade` to see its phase, and `pgherd upgrade --confirm` to upgrade the standby that was kept on the old version."
          runbook: "docs/operate/major-upgrade.md#confirming-or-rolling-back"

      - alert: PgherdBackupDamaged
        expr: pgherd_backup_problem{problem="backup_damaged"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The latest backup of cluster {{ $labels.scope }} has found damaged pages on the primary"
          remedy: "`pgherd status` names the file, and the clean backup that is retained. Switch over, reinitialize the damaged member, and run `pgherd backup --full`."
          runbook: "docs/operate/backups.md#damaged-pages-and-retention"

      - alert: PgherdBackupProblem
        expr: pgherd_backup_problem{problem!="backup_damaged"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.name }} ({{ $labels.scope }}) reports the backup problem {{ $labels.problem }}"
          remedy: "`pgherd status` shows the cause. WAL accumulates on the primary while archiving fails."
          runbook: "docs/reference/conditions.md"

      # Also covers a schedule that was disabled and forgotten.
      - alert: PgherdBackupTooOld
        expr: time() - max by (scope) (pgherd_backup_latest_seconds) > 8 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The latest backup of cluster {{ $labels.scope }} is {{ $value | humanizeDuration }} old"
          remedy: "Run `pgherd backup`, and check the schedule with `pgherd backup list`."
          runbook: "docs/operate/backups.md#taking-backups"

      # Raise the duration if `pgherd backup verify` reports a longer one.
      - alert: PgherdRestoreBlocksWrites
        expr: max by (scope) (pgherd_restore_phase{phase=~"stopping|keeping|restoring|reverting"})
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "A restore of cluster {{ $labels.scope }} has paused writes for an hour"
          remedy: "`pgherd restore` shows its progress, and `pgherd restore --revert` returns to the previous data."
          runbook: "docs/operate/backups.md#point-in-time-recovery"

      - alert: PgherdRestoreUnfinished
        expr: max by (scope) (pgherd_restore_phase{phase="unconfirmed"})
        for: 24h
        labels: {severity: warning}
        annotations:
          summary: "The restore of cluster {{ $labels.scope }} has been unconfirmed for a day, and a standby is still stopped"
          remedy: "Check the data, and run `pgherd restore --finish`."
          runbook: "docs/operate/backups.md#point-in-time-recovery"

      - alert: PgherdEtcdUnreachable
        expr: pgherd_dcs_lost_seconds > 10
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.name }} ({{ $labels.scope }}) cannot reach the DCS"
          remedy: "A primary that cannot reach the DCS is fenced when its lease expires, unless failsafe_mode is on. Check the DCS (etcd, Consul, ZooKeeper or the Kubernetes API server) and the network."
          runbook: "docs/operate/troubleshooting.md#the-dcs-is-unreachable"

      - alert: PgherdEtcdTrouble
        expr: pgherd_dcs_troubles > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The DCS of cluster {{ $labels.scope }} reports {{ $value }} problem(s)"
          remedy: "See the pgherd log on {{ $labels.name }} for details."
          runbook: "docs/operate/troubleshooting.md#the-dcs-is-unreachable"

      # Every agent reports its own view of the managed store, and an isolated one sees no quorum.
      # The next two rules therefore use the best view.
      - alert: PgherdStoreNoQuorum
        expr: max by (scope) (pgherd_store_quorum) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The store of cluster {{ $labels.scope }} has no quorum: no member can hold the leader lock"
          remedy: "Start a majority of the members that `pgherd store status` lists. Run `pgherd store recover` only if they are permanently lost."
          runbook: "docs/operate/no-primary.md"

      - alert: PgherdStoreToleratesNoFailure
        expr: |
          max by (scope) (pgherd_store_failures_tolerated) == 0
            and on (scope) (pgherd_store_voters > 1 and on (scope, name) pgherd_store_quorum == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The store of cluster {{ $labels.scope }} loses its quorum if one more member fails"
          remedy: "Repair or replace the member that `pgherd store status` shows as unhealthy, and postpone maintenance of the others."
          runbook: "docs/operate/members.md#replacing-a-server"

      - alert: PgherdStoreCriticalProblem
        expr: max by (scope, id) (pgherd_store_problems{level="critical", id!~"store_no_quorum|store_waiting"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The store of cluster {{ $labels.scope }} has the critical problem {{ $labels.id }}"
          remedy: "Run `pgherd doctor` for the cause and the remedy."
          runbook: "docs/reference/conditions.md"

      - alert: PgherdStoreLastingProblem
        expr: |
          max by (scope, id) (pgherd_store_problems) > 0
            unless on (scope) max by (scope) (pgherd_store_quorum) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The store of cluster {{ $labels.scope }} has had the problem {{ $labels.id }} for 15 minutes"
          remedy: "Run `pgherd doctor` on a node that reports it in pgherd_store_problems."
          runbook: "docs/reference/conditions.md"

      # Omits what a more specific rule reports.
      - alert: PgherdCondition
        expr: |
          pgherd_condition{level!="advice", id!~"dcs_failure|standby_cluster_failing"}
            unless on (scope, name, id) pgherd_store_problems
            unless on (scope, name, id) label_replace(pgherd_backup_problem, "id", "$1", "problem", "(.*)")
            unless (
              pgherd_condition{id=~"member_warning|member_stuck|operation_failing|postgres_crashed|replay_paused|slot_warning"} and on (scope, name)
              ALERTS{alertname=~"Postgres(Down|LoginRefused|Replica.*|SlotRetainsWal)|PgherdEtcd.*"}
            )
        for: 2m
        labels: {severity: "{{ $labels.level }}"}
        annotations:
          summary: "{{ $labels.name }} ({{ $labels.scope }}) has the condition {{ $labels.id }}"
          remedy: "Run `pgherd status` for the cause and the remedy."
          runbook: "docs/reference/conditions.md"

      - alert: PgherdCertificateExpires
        expr: pgherd_certificate_valid_until_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The REST certificate of {{ $labels.name }} ({{ $labels.scope }}) expires in {{ $value | humanizeDuration }}"
          remedy: "Replace the files of restapi.certfile and restapi.keyfile, then run `pgherd reload`."
          runbook: "docs/operate/security.md#your-own-certificates"

      - alert: PostgresFailedOver
        expr: max by (scope) (increase(pgherd_failovers_total[10m])) > 0
        labels: {severity: info}
        annotations:
          summary: "An unplanned failover occurred in cluster {{ $labels.scope }}"
          remedy: "Run `pgherd events --type leader,role` to see the sequence of events."
          runbook: "docs/operate/troubleshooting.md#an-unexpected-failover-occurred"

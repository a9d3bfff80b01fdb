{{- include "pgherd.requireChoice" . }}
{{- $log := dict "deduplicate_heartbeat_logs" true }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (print .Release.Name "-pgherd") }}
{{- /* An upgrade keeps the release's logging. */}}
{{- $log = get .data "pgherd.yml" | fromYaml | dig "log" dict }}
{{- $source := get .data "pgherd.yml" | fromYaml | dig "bootstrap" "from_backup" dict }}
{{- if and $.Values.fromBackup (ne (toJson $.Values.fromBackup) (toJson $source)) }}
{{- fail "fromBackup applies only to a new installation; hint: install under another name, or run helm uninstall first and delete the volumes and ConfigMaps" }}
{{- end }}
{{- end -}}
# The agents' configuration file. Names, addresses and passwords come from the StatefulSet's
# environment. This ConfigMap must not have the cluster's labels, or `pgherd remove` deletes it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-pgherd
data:
  pgherd.yml: |
    {{- include "pgherd.configuration" . | nindent 4 }}
      # Applies to a new cluster only. Change it later with `pgherd edit-config`.
      dcs:
        synchronous_mode: quorum
        {{- if eq .Values.withoutStandby "continue" }}
        synchronous_mode_strict: false
        {{- else if lt (int .Values.replicas) 2 }}
        # The first synchronous standby enables synchronous_mode_strict.
        pgherd_pending_strict: true
        {{- else }}
        # Commits wait while no standby is available.
        synchronous_mode_strict: true
        {{- end }}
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
          parameters: {{ include "pgherd.parameters" . }}
    {{- with $log }}
    log: {{ toJson . }}
    {{- end }}

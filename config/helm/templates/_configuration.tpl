{{- define "pgherd.megabytes" -}}
{{ mul (regexFind "[0-9]+" .) (get (dict "Mi" 1 "Gi" 1024 "Ti" 1048576) (trunc -2 .)) }}
{{- end }}

{{/* The formulas of `pgherd init`. */}}
{{- define "pgherd.tuning" -}}
{{- $memory := include "pgherd.megabytes" .Values.resources.limits.memory }}
{{- $volume := include "pgherd.megabytes" .Values.storage.size }}
{{- $wal := div $memory 2 | max 1024 | min 16384 (div $volume 10 | max 128) -}}
shared_buffers: {{ div $memory 4 }}MB
effective_cache_size: {{ div (mul $memory 3) 4 }}MB
work_mem: {{ div $memory 1200 | max 4 | min 256 }}MB
maintenance_work_mem: {{ div $memory 16 | min 1024 }}MB
max_wal_size: {{ $wal }}MB
min_wal_size: {{ div $wal 8 | max 80 }}MB
{{- end }}

{{- define "pgherd.parameters" -}}
{{- $defaults := dict "password_encryption" "scram-sha-256" "restart_after_crash" "off" "cron.use_background_workers" "on" "hot_standby_feedback" "on" }}
{{- range $name, $value := .Values.parameters }}
{{- if not (kindIs "invalid" $value) }}{{ $_ := set $defaults $name $value }}{{ end }}
{{- end }}
{{- /* The Job of any other revision reads here which parameters it may remove. */}}
{{- if .Values.parameters }}{{ $_ := set $defaults "helm.parameters" (keys $defaults | sortAlpha | join ",") }}{{ end }}
{{- toJson $defaults }}
{{- end }}

{{/* The configuration file up to `bootstrap.dcs`. A change of this part replaces the Pods. */}}
{{- define "pgherd.configuration" -}}
kubernetes:
  labels:
    application: pgherd
restapi:
  listen: "*:8008"
  {{- if .Values.tls.enabled }}
  managed_tls: true
  {{- end }}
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
  {{- if .Values.tls.enabled }}
  tls:
    extra_hosts:
      {{- range list "primary" "replicas" }}
      - {{ $.Release.Name }}-{{ . }}
      - {{ $.Release.Name }}-{{ . }}.{{ $.Release.Namespace }}
      - {{ $.Release.Name }}-{{ . }}.{{ $.Release.Namespace }}.svc
      - {{ $.Release.Name }}-{{ . }}.{{ $.Release.Namespace }}.svc.cluster.local
      {{- end }}
      {{- range .Values.tls.extraHosts }}
      - {{ quote . }}
      {{- end }}
  {{- end }}
  {{- if ((.Values.resources).limits).memory }}
  default_parameters:
    {{- include "pgherd.tuning" . | nindent 4 }}
  {{- end }}
watchdog:
  mode: "off"
{{- with .Values.backup }}
backup: {{ toJson . }}
{{- end }}
bootstrap:
  {{- with .Values.fromBackup }}
  from_backup: {{ toJson . }}
  {{- else }}
  initdb:
    - encoding: UTF8
    - data-checksums
  {{- end }}
{{- end }}

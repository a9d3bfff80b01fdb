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

{{/* The dynamic configuration of the running cluster as JSON. Empty if there is none, and in `helm template`. */}}
{{- define "pgherd.currentConfig" -}}
{{ lookup "v1" "ConfigMap" .Release.Namespace (print .Release.Name "-config") | dig "metadata" "annotations" "config" "" }}
{{- end }}

{{/* Not empty if the given dynamic configuration makes commits wait while no standby is available. */}}
{{- define "pgherd.isStrict" -}}
{{- $on := list "true" "on" "yes" "1" }}
{{- if and (has (toString .synchronous_mode_strict | lower) $on) (has (toString .synchronous_mode | lower) (append $on "quorum")) }}true{{ end }}
{{- end }}

{{/* Refuses a number of replicas that needs a choice of what commits do without a standby. */}}
{{- define "pgherd.requireChoice" -}}
{{- $replicas := int .Values.replicas }}
{{- $current := include "pgherd.currentConfig" . | default "{}" | fromJson }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name | dig "spec" "replicas" 0 | int }}
{{- $grows := and $current.pgherd_pending_strict (lt $running 2) }}
{{- if and (eq $replicas 2) (not .Values.withoutStandby) (or (empty $current) $grows) }}
{{- fail "two replicas need a choice of what commits do while one of them is down: with wait, no commit is lost, but writes stop until it returns or an operator intervenes. With continue, writes stay available, but those commits are lost if the primary fails too; hint: add --set withoutStandby=wait or --set withoutStandby=continue" }}
{{- end }}
{{- if and (eq $replicas 1) (ne $running 1) (include "pgherd.isStrict" $current) (ne .Values.withoutStandby "continue") }}
{{- fail "with one replica, all commits would wait, because synchronous_mode_strict is on; hint: accept commits that exist only on the primary with --set withoutStandby=continue" }}
{{- end }}
{{- end }}

{{/* The given `backup` or `fromBackup` as JSON. Refuses pgBackRest's secret options, because other clusters can read a ConfigMap. */}}
{{- define "pgherd.repository" -}}
{{- range $name, $_ := .options }}
{{- if regexMatch "-(cipher-pass|s3-key-secret|s3-token|s3-sse-customer-key|azure-key|passphrase)$" $name }}
{{- fail (printf "the option %s is a secret, and would be stored in a ConfigMap that every cluster of the namespace can read; hint: put it into the Secret that backupSecret names, as PGBACKREST_%s" $name (upper $name | replace "-" "_")) }}
{{- end }}
{{- end }}
{{- toJson . }}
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
backup: {{ include "pgherd.repository" . }}
{{- end }}
bootstrap:
  {{- with .Values.fromBackup }}
  from_backup: {{ include "pgherd.repository" . }}
  {{- else }}
  initdb:
    - encoding: UTF8
    - data-checksums
  {{- end }}
{{- end }}

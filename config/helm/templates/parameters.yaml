{{- $wanted := include "pgherd.parameters" . | fromJson }}
{{- $names := keys $wanted | sortAlpha | join "," }}
{{- $_ := set $wanted "helm.parameters" (index $wanted "helm.parameters") }}
{{- $file := lookup "v1" "ConfigMap" .Release.Namespace (print .Release.Name "-pgherd") | dig "data" "pgherd.yml" "{}" | fromYaml }}
{{- /* An installation from an earlier chart has no helm.parameters. */}}
{{- range $name, $_ := dig "bootstrap" "dcs" "postgresql" "parameters" dict $file }}
{{- if not (hasKey $wanted $name) }}{{ $_ := set $wanted $name nil }}{{ end }}
{{- end }}

{{- /* Before an upgrade, a failure changes nothing, and the restart cannot overlap a rollout. */}}
{{- $hooks := ternary "pre-rollback" "pre-rollback,post-upgrade" (not (empty $file)) }}
{{- with include "pgherd.currentConfig" . }}
{{- $waits := or (include "pgherd.isStrict" (fromJson .)) (fromJson .).pgherd_pending_strict }}
{{- if eq $.Values.withoutStandby (ternary "wait" "continue" (empty $waits)) }}{{ $hooks = "pre-rollback,pre-upgrade,post-install" }}{{ end }}
{{- $current := fromJson . | dig "postgresql" "parameters" dict }}
{{- range $name, $value := $wanted }}
{{- if ne (toJson $value) (toJson (index $current $name)) }}{{ $hooks = "pre-rollback,pre-upgrade,post-install" }}{{ end }}
{{- end }}
{{- end }}
# Applies changed parameters and withoutStandby to the dynamic configuration.
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-parameters
  annotations:
    helm.sh/hook: {{ $hooks }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 3600
  # Without Helm, nothing else deletes this Job, and it cannot be updated.
  ttlSecondsAfterFinished: 120
  template:
    spec:
      {{- include "pgherd.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: pgherd
          {{- include "pgherd.container" . | nindent 10 }}
            - name: CHANGE
              value: {{ dict "postgresql" (dict "parameters" $wanted) | toJson | replace "$" "$$" | quote }}
            - name: NAMES
              value: {{ quote $names }}
            - name: PGHOST
              value: {{ .Release.Name }}-primary
            - name: PGCONNECT_TIMEOUT
              value: "5"
          command:
            - sh
            - -ec
            - |
              query() { PGPASSWORD=$PATRONI_SUPERUSER_PASSWORD psql -XAtc "$1"; }
              has_reloaded() { [ "$(query "SELECT extract(epoch FROM pg_conf_load_time()) > $loaded")" = t ]; }
              reports_restart() { pgherd list -f tsv | grep -q 'Leader.*[*]'; }
              wait_for() { for _ in $(seq 30); do "$1" && return; sleep 1; done; return 1; }

              # A new cluster takes its parameters from bootstrap.dcs.
              case $(pgherd show-config 2>&1) in *"has no dynamic configuration"*) exit 0 ;; esac
              {{- if eq .Values.withoutStandby "continue" }}
              pgherd edit-config -s synchronous_mode_strict=false -s pgherd_pending_strict=null --force --quiet
              {{- else if eq .Values.withoutStandby "wait" }}
              current=$(pgherd show-config)
              if ! printf '%s\n' "$current" | grep -Eiq '^synchronous_mode_strict: .?(true|on|yes|1)'; then
                  pgherd edit-config -s synchronous_mode_strict=null -s pgherd_pending_strict=true --force --quiet
              fi
              {{- end }}
              loaded=$(query 'SELECT extract(epoch FROM pg_conf_load_time())') || loaded=0
              before=$(pgherd show-config)
              for name in $(printf '%s\n' "$before" | sed -n 's/^ *helm.parameters: //p' | tr ,\' ' '); do
                  case ,$NAMES, in *,"$name",*) ;; *) set -- "$@" --pg "$name=null" ;; esac
              done
              version=$(pgherd config-history | awk '/^version / { last = $2 } END { print last }')
              printenv CHANGE | pgherd edit-config --apply - "$@" --force --quiet
              [ "$(pgherd show-config)" != "$before" ] || exit 0
              if ! wait_for has_reloaded 2>/dev/null; then
                  echo "no primary has loaded the parameters yet; pgherd list will show whether they need a restart"
                  exit 0
              fi
              # Unlike pg_settings.pending_restart, this view forgets a change that has been reverted.
              [ "$(query 'SELECT count(error) FROM pg_file_settings')" != 0 ] || exit 0
              wait_for reports_restart || echo "the leader reports no pending restart"
              pgherd restart --rolling --pending --force && exit 0
              echo "restoring the previous parameters"
              pgherd edit-config --revert "$version" --force --quiet
              exit 1
          resources:
            requests: {cpu: 50m}
            limits: {memory: 256Mi}
          volumeMounts:
            - {name: configuration, mountPath: /etc/pgherd, readOnly: true}
      volumes:
        - name: configuration
          configMap: {name: {{ .Release.Name }}-pgherd}

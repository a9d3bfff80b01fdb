{{- $wanted := include "pgherd.parameters" . | fromJson }}
{{- $file := lookup "v1" "ConfigMap" .Release.Namespace (print .Release.Name "-pgherd") | dig "data" "pgherd.yml" "{}" | fromYaml }}
{{- range $name, $_ := dig "bootstrap" "dcs" "postgresql" "parameters" dict $file }}
{{- if not (hasKey $wanted $name) }}{{ $_ := set $wanted $name nil }}{{ end }}
{{- end }}

{{- /* Before an upgrade, a failure changes nothing, and the restart cannot overlap a rollout. */}}
{{- $hooks := ternary "pre-rollback" "pre-rollback,post-upgrade" (not (empty $file)) }}
{{- with lookup "v1" "ConfigMap" .Release.Namespace (print .Release.Name "-config") | dig "metadata" "annotations" "config" "" }}
{{- $current := fromJson . | dig "postgresql" "parameters" dict }}
{{- range $name, $value := $wanted }}
{{- if ne (toJson $value) (toJson (index $current $name)) }}{{ $hooks = "pre-rollback,pre-upgrade,post-install" }}{{ end }}
{{- end }}
{{- end }}
# Applies changed parameters to the dynamic configuration.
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
  template:
    spec:
      {{- include "pgherd.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: pgherd
          {{- include "pgherd.container" . | nindent 10 }}
            - name: CHANGE
              value: {{ dict "postgresql" (dict "parameters" $wanted) | toJson | replace "$" "$$" | quote }}
          command:
            - sh
            - -ec
            - |
              before=$(pgherd show-config)
              version=$(pgherd config-history | awk '/^version / { last = $2 } END { print last }')
              printenv CHANGE | pgherd edit-config --apply - --force --quiet
              [ "$(pgherd show-config)" != "$before" ] || exit 0
              # The members report a pending restart within loop_wait.
              sleep 12
              members=$(pgherd list)
              case $members in *"Pending restart"*) ;; *) exit 0 ;; esac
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

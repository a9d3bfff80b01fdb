{{- $wanted := include "pgherd.parameters" . | fromJson }}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace (print .Release.Name "-pgherd") }}
{{- $previous := dig "data" "pgherd.yml" "{}" $installed | fromYaml | dig "bootstrap" "dcs" "postgresql" "parameters" dict }}
{{- /* Before the upgrade, an invalid value changes nothing, and the restart cannot overlap a rollout. */}}
{{- $hooks := "pre-rollback" }}
{{- if not $installed }}
{{- $hooks = "pre-rollback,post-upgrade" }}
{{- else if not (deepEqual $previous $wanted) }}
{{- $hooks = "pre-rollback,pre-upgrade" }}
{{- end }}
{{- range $name, $_ := $previous }}
{{- if not (hasKey $wanted $name) }}{{ $_ := set $wanted $name nil }}{{ end }}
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
              printenv CHANGE | pgherd edit-config --apply - --force --quiet
              # The members report a pending restart within loop_wait.
              sleep 12
              members=$(pgherd list)
              case $members in *"Pending restart"*) pgherd restart --rolling --pending --force ;; esac
          resources:
            requests: {cpu: 50m}
            limits: {memory: 256Mi}
          volumeMounts:
            - {name: configuration, mountPath: /etc/pgherd, readOnly: true}
      volumes:
        - name: configuration
          configMap: {name: {{ .Release.Name }}-pgherd}

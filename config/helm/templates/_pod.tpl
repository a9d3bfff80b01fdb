{{/* The fields that the members and the Job have in common. */}}
{{- define "pgherd.pod" -}}
serviceAccountName: {{ .Release.Name }}
securityContext:
  {{- toYaml .Values.podSecurityContext | nindent 2 }}
{{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" }}
{{- if $value }}
{{ $key }}: {{ toJson $value }}
{{- end }}
{{- end }}
{{- end }}

{{- define "pgherd.container" -}}
{{- $secret := .Values.existingSecret | default (print .Release.Name "-passwords") | quote -}}
image: {{ .Values.image | quote }}
securityContext:
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
{{- with .Values.backupSecret }}
envFrom:
  - secretRef: {name: {{ quote . }}}
{{- end }}
env:
  # For psql, because the container's user can have any name.
  - name: PGUSER
    value: postgres
  - name: POD_IP
    valueFrom: {fieldRef: {fieldPath: status.podIP}}
  # With IPv6, write "[$(POD_IP)]:8008" and "[$(POD_IP)]:5432".
  - name: PATRONI_RESTAPI_CONNECT_ADDRESS
    value: $(POD_IP):8008
  - name: PATRONI_POSTGRESQL_CONNECT_ADDRESS
    value: $(POD_IP):5432
  - name: PATRONI_SCOPE
    value: {{ .Release.Name | quote }}
  # The member name must be the name of the Pod.
  - name: PATRONI_NAME
    valueFrom: {fieldRef: {fieldPath: metadata.name}}
  - name: PATRONI_KUBERNETES_NAMESPACE
    valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
  - name: PATRONI_RESTAPI_USERNAME
    value: admin
  - name: PATRONI_RESTAPI_PASSWORD
    valueFrom: {secretKeyRef: {name: {{ $secret }}, key: restapi}}
  - name: PATRONI_SUPERUSER_PASSWORD
    valueFrom: {secretKeyRef: {name: {{ $secret }}, key: superuser}}
  - name: PATRONI_REPLICATION_PASSWORD
    valueFrom: {secretKeyRef: {name: {{ $secret }}, key: replication}}
  {{- with .Values.database }}
  - name: PATRONI_APPLICATION_USERNAME
    value: {{ quote . }}
  - name: PATRONI_APPLICATION_PASSWORD
    valueFrom: {secretKeyRef: {name: {{ $secret }}, key: application}}
  {{- end }}
  {{- if .Values.tls.enabled }}
  - name: PATRONI_POSTGRESQL_TLS_CA_KEYS
    valueFrom: {secretKeyRef: {name: {{ $secret }}, key: ca}}
  {{- end }}
{{- end }}

# The agent's permissions. With `use_endpoints: true`, replace `configmaps` with `endpoints` and
# {{ .Release.Name }}-leader with {{ .Release.Name }}, and also allow `create` on `services`.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ .Release.Name }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ .Release.Name }}
rules:
  # RBAC cannot restrict a list by label, or a creation by name.
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [list, watch, create]
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, patch]
    resourceNames:
      {{- range list "leader" "config" "sync" "failover" }}
      - {{ $.Release.Name }}-{{ . }}
      {{- end }}
  # The spare names are for `kubectl scale`, and for Pods that are being removed.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, patch]
    resourceNames:
      {{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name | dig "spec" "replicas" 0 }}
      {{- range max 16 .Values.replicas $running | int | until }}
      - {{ $.Release.Name }}-{{ . }}
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ .Release.Name }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ .Release.Name }}
subjects:
  - kind: ServiceAccount
    name: {{ .Release.Name }}

# Generated from config/helm by scripts/manifests.
# The agent's permissions. With `use_endpoints: true`, replace `configmaps` with `endpoints` and
# demo-leader with demo, and also allow `create` on `services`.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: demo
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: demo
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
      - demo-leader
      - demo-config
      - demo-sync
      - demo-failover
  # The spare names are for `kubectl scale`, and for Pods that are being removed.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, patch]
    resourceNames:
      - demo-0
      - demo-1
      - demo-2
      - demo-3
      - demo-4
      - demo-5
      - demo-6
      - demo-7
      - demo-8
      - demo-9
      - demo-10
      - demo-11
      - demo-12
      - demo-13
      - demo-14
      - demo-15
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: demo
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: demo
subjects:
  - kind: ServiceAccount
    name: demo

# Draining nodes evicts one member at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      application: pgherd
      cluster-name: {{ .Release.Name | quote }}

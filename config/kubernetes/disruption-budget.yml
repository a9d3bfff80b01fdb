# Generated from config/helm by scripts/manifests.
# Draining nodes evicts one member at a time.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: demo
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      application: pgherd
      cluster-name: "demo"

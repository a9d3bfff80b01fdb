# Generated from config/helm by scripts/manifests.
# Read-write connections. Each agent sets the label `role` on its own Pod.
apiVersion: v1
kind: Service
metadata:
  name: demo-primary
spec:
  # Kubernetes marks all Pods of an unresponsive kubelet as not ready, even a healthy primary.
  publishNotReadyAddresses: true
  selector:
    application: pgherd
    cluster-name: "demo"
    role: primary
  ports:
    - {name: postgresql, port: 5432, targetPort: postgresql}
---
# Read-only connections.
apiVersion: v1
kind: Service
metadata:
  name: demo-replicas
spec:
  selector:
    application: pgherd
    cluster-name: "demo"
    role: replica
  ports:
    - {name: postgresql, port: 5432, targetPort: postgresql}
---
# A DNS name for each Pod, such as demo-0.demo-pods.
apiVersion: v1
kind: Service
metadata:
  name: demo-pods
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    application: pgherd
    cluster-name: "demo"
  ports:
    - {name: postgresql, port: 5432, targetPort: postgresql}
    - {name: rest-api, port: 8008, targetPort: rest-api}

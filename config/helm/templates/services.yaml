# Read-write connections. Each agent sets the label `role` on its own Pod.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-primary
spec:
  # Kubernetes marks all Pods of an unresponsive kubelet as not ready, even a healthy primary.
  publishNotReadyAddresses: true
  selector:
    application: pgherd
    cluster-name: {{ .Release.Name | quote }}
    role: primary
  ports:
    - {name: postgresql, port: 5432, targetPort: postgresql}
---
# Read-only connections.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-replicas
spec:
  selector:
    application: pgherd
    cluster-name: {{ .Release.Name | quote }}
    role: replica
  ports:
    - {name: postgresql, port: 5432, targetPort: postgresql}
---
# A DNS name for each Pod, such as {{ .Release.Name }}-0.{{ .Release.Name }}-pods.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-pods
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    application: pgherd
    cluster-name: {{ .Release.Name | quote }}
  ports:
    - {name: postgresql, port: 5432, targetPort: postgresql}
    - {name: rest-api, port: 8008, targetPort: rest-api}

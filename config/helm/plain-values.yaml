# scripts/manifests generates config/kubernetes with these values. A cluster from the manifests of
# version 1.0 must be able to apply them, so they need no further secret and set no memory limit.
image: pgherd
existingSecret: demo-passwords
database: ""
tls: {enabled: false}
resources:
  requests: {memory: 1Gi}
  limits: null

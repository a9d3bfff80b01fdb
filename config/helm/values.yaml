# The name of the release is the name of the cluster. See docs/operate/kubernetes.md.

# Built by `make package FORMAT=image`. Required.
image: ""
imagePullSecrets: []

# Each member needs a node of its own.
replicas: 3

# What commits do while no standby is available: `wait`, or `continue` on the primary alone. Required
# for two replicas. If it is empty, a new cluster waits, and an existing one keeps its mode.
withoutStandby: ""

# The memory limit, in Mi or Gi, determines PostgreSQL's memory settings. A CPU limit would throttle
# the agent together with a busy PostgreSQL.
resources:
  requests: {cpu: 500m}
  limits: {memory: 2Gi}

# Cannot be changed after the installation.
storage:
  size: 10Gi
  className: ""

# The application's role and database, which only the installation creates. Empty for none.
database: app

# PostgreSQL parameters, such as `max_connections: 200`.
parameters: {}

tls:
  # Cannot be changed after the installation.
  enabled: true
  # Names and addresses for the certificate, besides those of the Services.
  extraHosts: []

# A Secret to use instead of the generated ones, with the keys `superuser`, `replication`, `restapi`,
# `application` and `ca`. Required for tools that run `helm template`, such as Argo CD.
existingSecret: ""

# The section `backup` of the configuration file, such as `repository: s3://bucket/demo`.
backup: {}
# The section `bootstrap.from_backup`, from which a new cluster is restored.
fromBackup: {}
# A Secret with pgBackRest's environment variables, for both repositories.
backupSecret: ""

# Requires the Prometheus Operator.
podMonitor:
  enabled: false
  labels: {}

podSecurityContext:
  runAsNonRoot: true
  # Any group makes a new volume writable. On OpenShift, set it to null.
  fsGroup: 999
  # The default makes the data directory group-writable at each mount.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

nodeSelector: {}
tolerations: []

# Generated from config/helm by scripts/manifests.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: demo
spec:
  replicas: 3
  serviceName: demo-pods
  # An election can need every member, so an ordered start could wait forever.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      application: pgherd
      cluster-name: "demo"
  template:
    metadata:
      annotations:
        checksum/configuration: 9dfe93b4ab10e8a43378ed78edf2de1199b817ecd59c1cb3418ac54cca7ca11a
      labels:
        application: pgherd
        cluster-name: "demo"
    spec:
      serviceAccountName: demo
      securityContext:
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      # Time for the switchover and the shutdown checkpoint.
      terminationGracePeriodSeconds: 120
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              application: pgherd
              cluster-name: "demo"
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  application: pgherd
                  cluster-name: "demo"
      containers:
        - name: pgherd
          image: "pgherd"
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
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
              value: "demo"
            # The member name must be the name of the Pod.
            - name: PATRONI_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: PATRONI_KUBERNETES_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: PATRONI_RESTAPI_USERNAME
              value: admin
            - name: PATRONI_RESTAPI_PASSWORD
              valueFrom: {secretKeyRef: {name: "demo-passwords", key: restapi}}
            - name: PATRONI_SUPERUSER_PASSWORD
              valueFrom: {secretKeyRef: {name: "demo-passwords", key: superuser}}
            - name: PATRONI_REPLICATION_PASSWORD
              valueFrom: {secretKeyRef: {name: "demo-passwords", key: replication}}
          ports:
            - {name: postgresql, containerPort: 5432}
            - {name: rest-api, containerPort: 8008}
          readinessProbe:
            httpGet: {path: "/readiness?takeover=true&lag=64MB", port: rest-api}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          # Restarting the container also stops PostgreSQL, so this probe tolerates a minute.
          livenessProbe:
            httpGet: {path: /liveness, port: rest-api}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests:
              cpu: 500m
              memory: 1Gi
          volumeMounts:
            - {name: data, mountPath: /var/lib/postgresql}
            - {name: configuration, mountPath: /etc/pgherd, readOnly: true}
            - {name: shared-memory, mountPath: /dev/shm}
      volumes:
        - name: configuration
          configMap: {name: demo-pgherd}
        # Parallel queries need more than a container's default of 64 MB.
        - name: shared-memory
          emptyDir: {medium: Memory}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}

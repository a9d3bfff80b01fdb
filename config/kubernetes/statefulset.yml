# A cluster of three members. It needs the Secret `demo-passwords`; see docs/operate/kubernetes.md.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: demo
spec:
  replicas: 3
  serviceName: demo-pods
  # A replica is not ready without a primary, so an ordered start could wait forever.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      application: pgherd
      cluster-name: demo
  template:
    metadata:
      labels:
        application: pgherd
        cluster-name: demo
    spec:
      serviceAccountName: demo
      # Time for the switchover and the shutdown checkpoint.
      terminationGracePeriodSeconds: 120
      securityContext:
        # Any group makes a new volume writable for the image's user.
        fsGroup: 999
        # The default makes the data directory group-writable at each mount, which PostgreSQL rejects.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  application: pgherd
                  cluster-name: demo
      containers:
        - name: pgherd
          # Built by `make package FORMAT=image`. Replace it with the name in your registry.
          image: pgherd
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          ports:
            - {name: postgresql, containerPort: 5432}
            - {name: rest-api, containerPort: 8008}
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: PATRONI_SCOPE
              value: demo
            # The member name must be the name of the Pod.
            - name: PATRONI_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: PATRONI_KUBERNETES_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            # With IPv6, write "[$(POD_IP)]:8008" and "[$(POD_IP)]:5432".
            - name: PATRONI_RESTAPI_CONNECT_ADDRESS
              value: $(POD_IP):8008
            - name: PATRONI_POSTGRESQL_CONNECT_ADDRESS
              value: $(POD_IP):5432
            - name: PATRONI_RESTAPI_USERNAME
              value: admin
            - name: PATRONI_RESTAPI_PASSWORD
              valueFrom: {secretKeyRef: {name: demo-passwords, key: restapi}}
            - name: PATRONI_SUPERUSER_PASSWORD
              valueFrom: {secretKeyRef: {name: demo-passwords, key: superuser}}
            - name: PATRONI_REPLICATION_PASSWORD
              valueFrom: {secretKeyRef: {name: demo-passwords, key: replication}}
          readinessProbe:
            httpGet: {path: /readiness, port: rest-api}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 3
          # Restarting the container also stops PostgreSQL, so this probe tolerates a minute.
          livenessProbe:
            httpGet: {path: /liveness, port: rest-api}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # A CPU limit would throttle the agent together with a busy PostgreSQL.
          resources:
            requests: {cpu: 500m, memory: 1Gi}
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

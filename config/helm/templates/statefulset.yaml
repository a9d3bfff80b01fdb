apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ .Release.Name }}-pods
  # An election can need every member, so an ordered start could wait forever.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      application: pgherd
      cluster-name: {{ .Release.Name | quote }}
  template:
    metadata:
      annotations:
        checksum/configuration: {{ include "pgherd.configuration" . | sha256sum }}
      labels:
        application: pgherd
        cluster-name: {{ .Release.Name | quote }}
    spec:
      {{- include "pgherd.pod" . | nindent 6 }}
      # Time for the switchover and the shutdown checkpoint.
      terminationGracePeriodSeconds: 120
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              application: pgherd
              cluster-name: {{ .Release.Name | quote }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  application: pgherd
                  cluster-name: {{ .Release.Name | quote }}
      containers:
        - name: pgherd
          {{- include "pgherd.container" . | nindent 10 }}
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
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/postgresql}
            - {name: configuration, mountPath: /etc/pgherd, readOnly: true}
            - {name: shared-memory, mountPath: /dev/shm}
      volumes:
        - name: configuration
          configMap: {name: {{ .Release.Name }}-pgherd}
        # Parallel queries need more than a container's default of 64 MB.
        - name: shared-memory
          emptyDir: {medium: Memory}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: {{ .Values.storage.size }}}
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}

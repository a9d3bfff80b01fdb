{{- if .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{ toJson .Values.podMonitor.labels }}
spec:
  # Sets job="pgherd", which the alerting rules select.
  jobLabel: application
  selector:
    matchLabels:
      application: pgherd
      cluster-name: {{ .Release.Name | quote }}
  podMetricsEndpoints:
    - port: rest-api
{{- end }}

{{/* A PEM block as a part of a CA key, in the format of `pgherd tls new-key`. */}}
{{- define "pgherd.base64url" -}}
{{ regexReplaceAll "-----.*-----|\\s|=" . "" | replace "+" "-" | replace "/" "_" }}
{{- end }}

{{- if not .Values.existingSecret }}
{{- $name := print .Release.Name "-passwords" }}
{{- $data := (lookup "v1" "Secret" .Release.Namespace $name).data }}
{{- if not $data }}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- fail (print "the Secret " $name " is missing, and the database would reject new passwords; hint: restore it from helm get hooks --revision 1, or set existingSecret") }}
{{- end }}
{{- $ca := genCAWithKey (print "pgherd CA " (randNumeric 16)) 36500 (genPrivateKey "ecdsa") }}
{{- $key := print (include "pgherd.base64url" $ca.Key) "." (include "pgherd.base64url" $ca.Cert) }}
{{- $data = dict "ca" (b64enc $key) "ca.crt" (b64enc $ca.Cert) }}
{{- range list "superuser" "replication" "restapi" "application" }}
{{- $_ := set $data . (randAlphaNum 32 | b64enc) }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  annotations:
    # A hook is not part of the release, so neither a rollback nor helm uninstall changes it.
    helm.sh/hook: pre-install
data:
  {{- toYaml $data | nindent 2 }}
{{- end }}
{{- with .Values.database }}
{{- $host := print $.Release.Name "-primary." $.Release.Namespace }}
{{- $mode := ternary "require" "prefer" $.Values.tls.enabled }}
{{- $password := b64dec $data.application | urlquery | replace "+" "%20" }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $.Release.Name }}-app
data:
  host: {{ b64enc $host }}
  port: {{ b64enc "5432" }}
  dbname: {{ b64enc . | quote }}
  username: {{ b64enc . | quote }}
  password: {{ $data.application | quote }}
  uri: {{ printf "postgresql://%s:%s@%s/%s?sslmode=%s" . $password $host . $mode | b64enc }}
  {{- if $.Values.tls.enabled }}
  ca.crt: {{ get $data "ca.crt" }}
  {{- end }}
{{- end }}
{{- end }}

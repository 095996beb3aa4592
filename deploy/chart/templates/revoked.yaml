{{- /* Members reload this file, so only the first list needs a restart. */}}
{{- with .Values.tls.crl }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "folkmoot.name" $ }}-revoked
  {{- include "folkmoot.metadata" (dict "root" $ "component" "member") | nindent 2 }}
data:
  crl.pem: {{ toJson . }}
{{- end }}

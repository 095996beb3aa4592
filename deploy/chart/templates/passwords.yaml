{{- if and .Values.auth.enabled .Values.generateSecrets }}
{{- $name := print (include "folkmoot.name" .) "-passwords" }}
{{- $installed := lookup "v1" "Secret" .Release.Namespace $name }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  # Volumes and backups outlive an installation, and so do the users in them.
  {{- include "folkmoot.metadata" (dict "root" $ "component" "secret" "annotations" (dict "helm.sh/resource-policy" "keep")) | nindent 2 }}
data:
  {{- range list "root" "agent" "prometheus" }}
  {{ . }}: {{ dig "data" . (randAlphaNum 32 | b64enc) $installed | quote }}
  {{- end }}
  # A PodMonitor reads the name of its user from a secret, too.
  prometheus-user: {{ b64enc "prometheus" }}

{{- /* A rollback would remove an entry from the secret above, while the user keeps that password. */}}
{{- range include "folkmoot.links" . | fromJson }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ .passwordSecret }}
  {{- include "folkmoot.metadata" (dict "root" $ "component" "secret" "annotations" (dict "helm.sh/resource-policy" "keep")) | nindent 2 }}
data:
  password: {{ lookup "v1" "Secret" $.Release.Namespace .passwordSecret | dig "data" "password" (randAlphaNum 32 | b64enc) | quote }}
{{- end }}
{{- end }}

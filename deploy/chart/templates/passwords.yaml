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
  {{- range list "root" "agent" }}
  {{ . }}: {{ dig "data" . (randAlphaNum 32 | b64enc) $installed | quote }}
  {{- end }}
{{- end }}

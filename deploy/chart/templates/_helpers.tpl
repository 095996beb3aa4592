{{/* Kubernetes appends 11 characters to the name of a StatefulSet in a label of at most 63. */}}
{{- define "folkmoot.name" -}}
{{ ternary .Release.Name (print .Release.Name "-folkmoot") (contains "folkmoot" .Release.Name) | trunc 52 | trimSuffix "-" }}
{{- end }}

{{/* The domain in which each member has its name. */}}
{{- define "folkmoot.domain" -}}
{{ include "folkmoot.name" . }}-members.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "folkmoot.scheme" -}}
{{ ternary "http" "https" (eq .Values.tls.clients "none") }}
{{- end }}

{{- define "folkmoot.endpoints" -}}
{{ range until (int .Values.members) }}{{ if . }},{{ end -}}
{{ include "folkmoot.scheme" $ }}://{{ include "folkmoot.name" $ }}-{{ . }}.{{ include "folkmoot.domain" $ }}:2379
{{- end }}
{{- end }}

{{- define "folkmoot.cluster" -}}
{{ range until (int .Values.members) }}{{ if . }},{{ end -}}
{{ include "folkmoot.name" $ }}-{{ . }}=https://{{ include "folkmoot.name" $ }}-{{ . }}.{{ include "folkmoot.domain" $ }}:2380
{{- end }}
{{- end }}

{{/* Labels, as the entries of a mapping in braces. */}}
{{- define "folkmoot.labels" -}}
app.kubernetes.io/name: folkmoot, app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end }}
{{- define "folkmoot.members" -}}
{{ include "folkmoot.labels" . }}, app.kubernetes.io/component: member
{{- end }}
{{- define "folkmoot.agents" -}}
{{ include "folkmoot.labels" . }}, app.kubernetes.io/component: agent
{{- end }}

{{/* Service links are off, because variables such as FOLKMOOT_PORT would be read as settings. */}}
{{- define "folkmoot.pod" -}}
enableServiceLinks: false
automountServiceAccountToken: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
priorityClassName: {{ quote .Values.priorityClassName }}
securityContext: {{ toJson .Values.podSecurityContext }}
{{- end }}

{{- define "folkmoot.container" -}}
image: "{{ required "image.repository is required: see docs/install.md" .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* Variables for the agent, and for commands under `kubectl exec`. */}}
{{- define "folkmoot.client" -}}
- { name: FOLKMOOT_ENDPOINTS, value: {{ include "folkmoot.endpoints" . | quote }} }
{{- if ne .Values.tls.clients "none" }}
- { name: FOLKMOOT_CACERT, value: /etc/folkmoot/client/ca.crt }
- { name: FOLKMOOT_CERT, value: /etc/folkmoot/client/tls.crt }
- { name: FOLKMOOT_KEY, value: /etc/folkmoot/client/tls.key }
{{- end }}
{{- end }}

{{/* The flags that `serve` and `snapshot restore` share. */}}
{{- define "folkmoot.identity" -}}
- --name=$(POD)
- --data-dir=/var/lib/folkmoot/data
- --initial-advertise-peer-urls=https://$(POD).{{ include "folkmoot.domain" . }}:2380
- --initial-cluster={{ include "folkmoot.cluster" . }}
{{- end }}

{{/* The fields that the containers of these two commands share. */}}
{{- define "folkmoot.member" -}}
{{ include "folkmoot.container" . }}
resources: {{ toJson .Values.resources }}
env:
  - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
  {{- include "folkmoot.client" . | nindent 2 }}
{{- with .Values.backup.credentialsSecret }}
envFrom: [{ secretRef: { name: {{ quote . }} } }]
{{- end }}
volumeMounts:
  - { name: data, mountPath: /var/lib/folkmoot }
  - { name: peer, mountPath: /etc/folkmoot/peer }
  {{- if ne .Values.tls.clients "none" }}
  - { name: server, mountPath: /etc/folkmoot/server }
  - { name: client, mountPath: /etc/folkmoot/client }
  {{- end }}
  {{- if .Values.backup.keySecret }}
  - { name: backup-key, mountPath: /etc/folkmoot/backup }
  {{- end }}
  {{- if .Values.backup.claim }}
  - { name: backups, mountPath: /var/backups/folkmoot }
  {{- end }}
{{- end }}

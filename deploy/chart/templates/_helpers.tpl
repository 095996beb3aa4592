{{/* Kubernetes appends 11 characters to the name of a StatefulSet in a label of at most 63. */}}
{{- define "folkmoot.name" -}}
{{ ternary .Release.Name (print .Release.Name "-folkmoot") (contains "folkmoot" .Release.Name) | trunc 52 | trimSuffix "-" }}
{{- end }}

{{/* The domain in which each member has its name. */}}
{{- define "folkmoot.domain" -}}
{{ include "folkmoot.name" . }}-members.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/*
Which defaults apply: "new" for a first installation, "current" for its later upgrades, and "former" for one from before
the annotation folkmoot/defaults. Tools that need generateSecrets=false cannot look that up, and keep the former ones.
*/}}
{{- define "folkmoot.defaults" -}}
{{- $name := include "folkmoot.name" . }}
{{- $result := ternary "new" "former" .Values.generateSecrets }}
{{- $isMarked := false }}
{{- range list (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) (lookup "v1" "Secret" .Release.Namespace (print $name "-peer-ca")) }}
  {{- if . }}
    {{- $isMarked = or $isMarked (eq "current" (dig "metadata" "annotations" "folkmoot/defaults" "" .)) }}
    {{- $result = ternary "current" "former" $isMarked }}
  {{- end }}
{{- end }}
{{- $result }}
{{- end }}

{{/* The value of that annotation. */}}
{{- define "folkmoot.defaultsMark" -}}
{{ include "folkmoot.defaults" . | replace "new" "current" }}
{{- end }}

{{/* tls.clients, with its default. Without authentication, only certificates keep others out. */}}
{{- define "folkmoot.clientTls" -}}
{{- $needsCertificates := or (not .Values.auth.enabled) (eq (include "folkmoot.defaults" .) "former") -}}
{{ .Values.tls.clients | default (ternary "mutual" "server" $needsCertificates) }}
{{- end }}

{{/* "true" if Prometheus logs in, and so gets the names of services. */}}
{{- define "folkmoot.scraperLogsIn" -}}
{{- $hasPassword := and .Values.auth.enabled .Values.generateSecrets (ne (include "folkmoot.defaults" .) "former") }}
{{- if and .Values.monitoring.prometheus $hasPassword (eq (include "folkmoot.clientTls" .) "server") }}true{{ end }}
{{- end }}

{{- define "folkmoot.scheme" -}}
{{ ternary "http" "https" (eq .Values.tls.clients "none") }}
{{- end }}

{{- define "folkmoot.endpoints" -}}
{{ range until (int .Values.replicas) }}{{ if . }},{{ end -}}
{{ include "folkmoot.scheme" $ }}://{{ include "folkmoot.name" $ }}-{{ . }}.{{ include "folkmoot.domain" $ }}:2379
{{- end }}
{{- end }}

{{- define "folkmoot.cluster" -}}
{{ range until (int .Values.replicas) }}{{ if . }},{{ end -}}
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

{{/*
Labels and annotations of an object or a pod. Takes a dictionary with "root" and "component", and optionally "labels" and
"annotations". The labels that selectors use cannot be overridden.
*/}}
{{- define "folkmoot.metadata" -}}
{{- $own := printf "labels: { %s, app.kubernetes.io/component: %s }" (include "folkmoot.labels" .root) .component | fromYaml -}}
labels: {{ merge $own.labels (.labels | default dict) .root.Values.commonLabels | toJson }}
annotations: {{ merge dict (.annotations | default dict) .root.Values.commonAnnotations | toJson }}
{{- end }}

{{/* Service links are off, because variables such as FOLKMOOT_PORT would be read as settings. */}}
{{- define "folkmoot.pod" -}}
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
priorityClassName: {{ quote .Values.priorityClassName }}
securityContext: {{ toJson .Values.podSecurityContext }}
{{- end }}

{{- define "folkmoot.container" -}}
{{- $version := print ":" (.Values.image.tag | default .Chart.AppVersion) }}
{{- with .Values.image.digest }}{{ $version = print "@" . }}{{ end -}}
image: "{{ required "image.repository is required: see docs/guides/chart.md" .Values.image.repository }}{{ $version }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* Variables with which commands in a pod connect. Takes a dictionary with "root", "user" and optionally "usesAccount". */}}
{{- define "folkmoot.client" -}}
{{- $values := .root.Values -}}
- { name: FOLKMOOT_ENDPOINTS, value: {{ include "folkmoot.endpoints" .root | quote }} }
{{- if ne $values.tls.clients "none" }}
- { name: FOLKMOOT_CACERT, value: /etc/folkmoot/client/ca.crt }
- { name: FOLKMOOT_CERT, value: /etc/folkmoot/client/tls.crt }
- { name: FOLKMOOT_KEY, value: /etc/folkmoot/client/tls.key }
{{- end }}
{{- if .usesAccount }}
- { name: FOLKMOOT_USER, value: k8s }
- { name: FOLKMOOT_PASSWORD_FILE, value: /etc/folkmoot/account/token }
{{- else if and $values.auth.enabled (ne (include "folkmoot.clientTls" .root) "mutual") }}
- { name: FOLKMOOT_USER, value: {{ .user }} }
- { name: FOLKMOOT_PASSWORD_FILE, value: /etc/folkmoot/passwords/{{ .user }} }
{{- end }}
{{- end }}

{{/* The flags that `serve` and `import` share. */}}
{{- define "folkmoot.identity" -}}
- --name=$(POD)
- --data-dir=/var/lib/folkmoot/data
- --initial-advertise-peer-urls=https://$(POD).{{ include "folkmoot.domain" . }}:2380
- --initial-cluster={{ include "folkmoot.cluster" . }}
{{- end }}

{{/* The key prefix of an environment. Takes its name, which may be empty. */}}
{{- define "folkmoot.environmentPrefix" -}}
{{- with . }}.folkmoot/environments/{{ . }}/{{ end }}
{{- end }}

{{/* The content of --auth-file. Disabling the agents revokes their permissions, because their user then gets none. */}}
{{- define "folkmoot.users" -}}
{{- $read := list }}
{{- $write := list }}
{{- if .Values.agent.enabled }}
  {{- $prefix := include "folkmoot.environmentPrefix" (.Values.agent.environment | default "") }}
  {{- range .Values.agent.namespaces }}
    {{- $read = concat $read (list (printf "%sservices/%s/" $prefix .) (printf "%sservices/%s.nodes/" $prefix .)) }}
  {{- end }}
  {{- if .Values.agent.register }}{{ $write = slice $read 0 2 }}{{ end }}
{{- end }}
{{- $agent := dict "password-file" "/etc/folkmoot/passwords/agent" "read" $read "readwrite" $write }}
{{- $users := dict "root" (dict "password-file" "/etc/folkmoot/passwords/root") "agent" $agent }}
{{- if include "folkmoot.scraperLogsIn" . }}
  {{- $_ := set $users "prometheus" (dict "password-file" "/etc/folkmoot/passwords/prometheus" "read" (list ".folkmoot/metrics")) }}
{{- end }}
{{- include "folkmoot.linkUsers" . | fromJson | merge $users | toJson }}
{{- end }}

{{/* A service account with a role. Takes the dictionary of "folkmoot.metadata". The rules follow the call. */}}
{{- define "folkmoot.account" -}}
{{- $name := print (include "folkmoot.name" .root) "-" .component -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  {{- include "folkmoot.metadata" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  {{- include "folkmoot.metadata" . | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }} }
subjects: [{ kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .root.Release.Namespace }} }]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  {{- include "folkmoot.metadata" . | nindent 2 }}
{{- end }}

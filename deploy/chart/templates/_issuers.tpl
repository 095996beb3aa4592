{{/* auth.serviceAccounts with its defaults, as JSON. `--reuse-values` lacks the defaults of a newer chart. */}}
{{- define "folkmoot.serviceAccounts" -}}
{{- $defaults := dict "enabled" false "agent" true "audience" "folkmoot" "maxUsers" 1000 "rules" list }}
{{- mergeOverwrite $defaults (.Values.auth.serviceAccounts | default dict) | toJson }}
{{- end }}

{{/* Not empty if the agents log in with their service account. */}}
{{- define "folkmoot.agentUsesAccount" -}}
{{- $accounts := include "folkmoot.serviceAccounts" . | fromJson }}
{{- if and $accounts.enabled $accounts.agent }}true{{ end }}
{{- end }}

{{/*
The common name of the agents' certificate, and the suffix of its secret. With a service account, it names no user:
the certificate would otherwise be a second login, which lasts for years.
*/}}
{{- define "folkmoot.agentCertificate" -}}
{{ if include "folkmoot.agentUsesAccount" . }}anonymous-agent{{ else }}agent{{ end }}
{{- end }}

{{/* The content of --issuers-file; empty without issuers. */}}
{{- define "folkmoot.issuers" -}}
{{- $issuers := .Values.auth.issuers | default list }}
{{- $accounts := include "folkmoot.serviceAccounts" . | fromJson }}
{{- if $accounts.enabled }}
  {{- $rules := $accounts.rules }}
  {{- if .Values.agent.enabled }}
    {{- $subject := printf "system:serviceaccount:%s:%s-agent" .Release.Namespace (include "folkmoot.name" .) }}
    {{- $rules = prepend $rules (dict "claims" (dict "sub" $subject) "roles" (list "auth-file:agent")) }}
  {{- end }}
  {{- if not $rules }}{{ fail "no service account could log in: set auth.serviceAccounts.rules" }}{{ end }}

  {{- $own := dict "name" "k8s" "audience" $accounts.audience "max-users" (int $accounts.maxUsers) "rules" $rules }}
  {{- $_ := set $own "issuer" ($accounts.issuer | default (print "https://kubernetes.default.svc." .Values.clusterDomain)) }}
  {{- /* The issuer of a managed cluster is a public host, which must not receive the token of a member. */}}
  {{- $_ := set $own "keys-url" "https://kubernetes.default.svc/openid/v1/jwks" }}
  {{- $_ := set $own "ca-file" "/etc/folkmoot/kubernetes/ca.crt" }}
  {{- $_ := set $own "bearer-token-file" "/etc/folkmoot/kubernetes/token" }}
  {{- $issuers = append $issuers $own }}
{{- end }}

{{- $names := list }}
{{- range $issuers }}
  {{- if has .name $names }}{{ fail (print "two issuers have the same name: rename one in auth.issuers; name=" .name) }}{{ end }}
  {{- $names = append $names .name }}
{{- end }}
{{- if $issuers }}
  {{- if not .Values.auth.enabled }}{{ fail "issuers and service accounts need authentication: set auth.enabled" }}{{ end }}
  {{- dict "issuers" $issuers | toJson }}
{{- end }}
{{- end }}

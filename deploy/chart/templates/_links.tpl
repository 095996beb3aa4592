{{/*
The links that are or have been set up, by name, as JSON. The name is also that of a link's user. `--reuse-values` lacks
the defaults of a newer chart.

A disabled link stays in this list, so that the members revoke its permissions. One that has never been set up isn't in
it, and needs no secret.
*/}}
{{- define "folkmoot.links" -}}
{{- $links := dict }}
{{- range $name, $key := dict "from-kubernetes" "fromKubernetes" "to-kubernetes" "toKubernetes" }}
  {{- $defaults := dict "enabled" false "kubernetesNamespace" "" "environment" "" "namespace" "default" "services" list "args" list }}
  {{- $link := mergeOverwrite $defaults (get ($.Values.links | default dict) $key | default dict) }}
  {{- if and $link.enabled (not $link.kubernetesNamespace) }}
    {{- fail (printf "a link works in one Kubernetes namespace: set links.%s.kubernetesNamespace" $key) }}
  {{- end }}
  {{- if and $link.enabled (eq $name "to-kubernetes") (not $link.services) }}
    {{- fail "the link would publish nothing: set links.toKubernetes.services" }}
  {{- end }}

  {{- $_ := set $link "passwordSecret" (printf "%s-%s-password" (include "folkmoot.name" $) $name) }}
  {{- if or $link.kubernetesNamespace (lookup "v1" "Secret" $.Release.Namespace $link.passwordSecret) }}
    {{- $_ := set $links $name $link }}
  {{- end }}
{{- end }}
{{- toJson $links }}
{{- end }}

{{/* The users of the links, as in --auth-file. */}}
{{- define "folkmoot.linkUsers" -}}
{{- $users := dict }}
{{- range $name, $link := include "folkmoot.links" . | fromJson }}
  {{- $user := dict "password-file" (printf "/etc/folkmoot/%s/password" $name) }}
  {{- $prefix := include "folkmoot.environmentPrefix" $link.environment }}
  {{- $instances := printf "%sservices/%s/" $prefix $link.namespace }}
  {{- $own := printf "%s.folkmoot/links/%s/" $prefix $name }}
  {{- if and $link.enabled (eq $name "from-kubernetes") }}
    {{- $user = merge $user (dict "readwrite" (list $own $instances)) }}
  {{- else if $link.enabled }}
    {{- $user = merge $user (dict "readwrite" (list $own) "read" (list $instances)) }}
  {{- end }}
  {{- $_ := set $users $name $user }}
{{- end }}
{{- toJson $users }}
{{- end }}

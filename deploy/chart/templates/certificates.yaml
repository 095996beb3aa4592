{{- /*
Existing secrets are kept, unless their hosts change. Members have their own authority, so that a client cannot pose as a
member.
*/}}
{{- if .Values.generateSecrets }}
{{- $name := include "folkmoot.name" . }}
{{- $members := print "*." (include "folkmoot.domain" .) }}
{{- $server := concat (list $members "localhost") .Values.tls.hosts }}
{{- $agent := list }}
{{- $namespace := print "." .Release.Namespace }}
{{- range list "" $namespace (print $namespace ".svc") (print $namespace ".svc." .Values.clusterDomain) }}
  {{- $server = append $server (print $name .) }}
  {{- $agent = append $agent (print $name "-agent" .) }}
{{- end }}
{{- $clients := dict "server" $server "root" list }}
{{- if .Values.agent.enabled }}{{ $_ := set $clients (include "folkmoot.agentCertificate" .) $agent }}{{ end }}
{{- range $user, $link := include "folkmoot.links" . | fromJson }}
  {{- if $link.enabled }}{{ $_ := set $clients $user list }}{{ end }}
{{- end }}

{{- $secrets := dict }}
{{- $hostsOf := dict }}
{{- range $authority, $holders := dict "peer-ca" (dict "peer" (list $members)) "client-ca" $clients }}
  {{- $ca := (lookup "v1" "Secret" $.Release.Namespace (print $name "-" $authority)).data }}
  {{- if $ca }}
    {{- $ca = buildCustomCert (get $ca "tls.crt") (get $ca "tls.key") }}
  {{- else }}
    {{- $ca = genCAWithKey (print $name "-" $authority) 3650 (genPrivateKey "ecdsa") }}
  {{- end }}
  {{- $_ := set $secrets $authority (dict "tls.crt" (b64enc $ca.Cert) "tls.key" (b64enc $ca.Key)) }}
  {{- range $holder, $hosts := $holders }}
    {{- $installed := lookup "v1" "Secret" $.Release.Namespace (print $name "-" $holder) }}
    {{- $data := $installed.data }}
    {{- $_ := set $hostsOf $holder (join "," $hosts) }}
    {{- if or (not $data) (ne (get $hostsOf $holder) (dig "metadata" "annotations" "folkmoot/hosts" "" $installed)) }}
      {{- $addresses := list }}
      {{- $names := list }}
      {{- range $hosts }}
        {{- if regexMatch "^[0-9.]+$|:" . }}{{ $addresses = append $addresses . }}{{ else }}{{ $names = append $names . }}{{ end }}
      {{- end }}
      {{- $new := genSignedCertWithKey $holder $addresses $names 3650 $ca (genPrivateKey "ecdsa") }}
      {{- $data = dict "ca.crt" (b64enc $ca.Cert) "tls.crt" (b64enc $new.Cert) "tls.key" (b64enc $new.Key) }}
    {{- end }}
    {{- $_ := set $secrets $holder $data }}
  {{- end }}
{{- end }}

{{- range $suffix, $data := $secrets }}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/tls
metadata:
  name: {{ $name }}-{{ $suffix }}
  # The certificates of clients must stay valid after a new installation, as for a restore.
  {{- $annotations := dict "helm.sh/resource-policy" "keep" "folkmoot/hosts" (get $hostsOf $suffix) }}
  {{- $_ := set $annotations "folkmoot/defaults" (include "folkmoot.defaultsMark" $) }}
  {{- include "folkmoot.metadata" (dict "root" $ "component" "secret" "annotations" $annotations) | nindent 2 }}
data: {{ toJson $data }}
{{- end }}
{{- end }}

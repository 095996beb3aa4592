{{- /* Existing secrets are kept. Members have their own authority, so that a client cannot pose as a member. */}}
{{- if .Values.tls.generate }}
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
{{- if .Values.agent.enabled }}{{ $_ := set $clients "agent" $agent }}{{ end }}

{{- $secrets := dict }}
{{- range $authority, $holders := dict "peer-ca" (dict "peer" (list $members)) "client-ca" $clients }}
  {{- $ca := (lookup "v1" "Secret" $.Release.Namespace (print $name "-" $authority)).data }}
  {{- if $ca }}
    {{- $ca = buildCustomCert (get $ca "tls.crt") (get $ca "tls.key") }}
  {{- else }}
    {{- $ca = genCAWithKey (print $name "-" $authority) 3650 (genPrivateKey "ecdsa") }}
  {{- end }}
  {{- $_ := set $secrets $authority (dict "tls.crt" (b64enc $ca.Cert) "tls.key" (b64enc $ca.Key)) }}
  {{- range $holder, $hosts := $holders }}
    {{- $data := (lookup "v1" "Secret" $.Release.Namespace (print $name "-" $holder)).data }}
    {{- if not $data }}
      {{- $new := genSignedCertWithKey $holder nil $hosts 3650 $ca (genPrivateKey "ecdsa") }}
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
  labels: { {{ include "folkmoot.labels" $ }} }
  # The certificates of clients must stay valid after a new installation, as for a restore.
  annotations: { helm.sh/resource-policy: keep }
data: {{ toJson $data }}
{{- end }}
{{- end }}

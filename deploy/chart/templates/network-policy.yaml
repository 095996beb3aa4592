{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "folkmoot.name" . }}
  {{- include "folkmoot.metadata" (dict "root" $ "component" "member") | nindent 2 }}
spec:
  podSelector:
    matchLabels: { {{ include "folkmoot.members" . }} }
  policyTypes: [Ingress]
  ingress:
    - ports: [{ port: 2380, protocol: TCP }]
      from:
        - podSelector: { matchLabels: { {{ include "folkmoot.members" . }} } }
    - ports: [{ port: 2379, protocol: TCP }]
      from:
        - podSelector: { matchLabels: { {{ include "folkmoot.labels" . }} } }
        {{- with .Values.networkPolicy.clients }}{{ toYaml . | nindent 8 }}{{ end }}
    - ports: [{ port: 2381, protocol: TCP }]
      from:
        - podSelector: { matchLabels: { {{ include "folkmoot.labels" . }} } }
        {{- with .Values.networkPolicy.metrics }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
{{- if and .Values.networkPolicy.enabled .Values.agent.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "folkmoot.name" . }}-agent
  {{- include "folkmoot.metadata" (dict "root" $ "component" "agent") | nindent 2 }}
spec:
  podSelector:
    matchLabels: { {{ include "folkmoot.agents" . }} }
  policyTypes: [Ingress]
  ingress:
    - ports:
        - { port: 8500, protocol: TCP }
        - { port: 8502, protocol: TCP }
        - { port: 8600, protocol: TCP }
        - { port: 8600, protocol: UDP }
      from:
        - podSelector: { matchLabels: { {{ include "folkmoot.labels" . }} } }
        {{- with .Values.networkPolicy.agents }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}

{{- $name := include "folkmoot.name" . }}
{{- if .Values.monitoring.prometheus }}
{{- /* The alerts count members by job, so each installation has its own. */}}
{{- $job := printf "%s/%s" .Release.Namespace $name }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  {{- include "folkmoot.metadata" (dict "root" $ "component" "monitoring" "labels" .Values.monitoring.labels) | nindent 2 }}
spec:
  selector:
    matchLabels: { {{ include "folkmoot.members" . }} }
  podMetricsEndpoints:
    - port: metrics
      {{- if include "folkmoot.scraperLogsIn" . }}
      scheme: https
      tlsConfig:
        serverName: {{ $name }}
        ca: { secret: { name: {{ $name }}-server, key: ca.crt } }
      basicAuth:
        username: { name: {{ $name }}-passwords, key: prometheus-user }
        password: { name: {{ $name }}-passwords, key: prometheus }
      {{- end }}
      relabelings:
        - { action: replace, targetLabel: job, replacement: {{ $job }} }
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  {{- include "folkmoot.metadata" (dict "root" $ "component" "monitoring" "labels" .Values.monitoring.labels) | nindent 2 }}
spec:
  groups:
    {{- $alerts := .Files.Get "files/alerts.yaml" | replace `job="folkmoot"` (printf "job=%q" $job) | fromYaml }}
    {{- toYaml $alerts.groups | nindent 4 }}
    # A pod without a node is not a target, so the alerts above miss it.
    - name: folkmoot-pods
      rules:
        - alert: FolkmootPodMissing
          expr: (count(up{job="{{ $job }}"}) or vector(0)) < {{ .Values.replicas }}
          for: 5m
          labels: { severity: critical, job: {{ $job }} }
          annotations: { summary: "A member of {{ $job }} has no running pod: see kubectl describe pod" }
{{- end }}
{{- if .Values.monitoring.dashboard }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-dashboard
  {{- include "folkmoot.metadata" (dict "root" $ "component" "monitoring" "labels" (dict "grafana_dashboard" "1")) | nindent 2 }}
data:
  folkmoot.json: {{ .Files.Get "files/grafana-dashboard.json" | toJson }}
{{- end }}

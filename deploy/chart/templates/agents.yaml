{{- if .Values.agent.enabled }}
{{- $name := print (include "folkmoot.name" .) "-agent" }}
{{- $labels := include "folkmoot.agents" . }}
{{- $tokens := required "agent.tokenSecret is required: see docs/guides/chart.md" .Values.agent.tokenSecret }}
{{- $certificate := print (include "folkmoot.name" .) "-" (include "folkmoot.agentCertificate" .) }}
{{- $usesAccount := include "folkmoot.agentUsesAccount" . }}
{{- if $usesAccount }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  {{- include "folkmoot.metadata" (dict "root" $ "component" "agent") | nindent 2 }}
---
{{- end }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}
  {{- include "folkmoot.metadata" (dict "root" $ "component" "agent") | nindent 2 }}
spec:
  selector:
    matchLabels: { {{ $labels }} }
  template:
    metadata:
      {{- include "folkmoot.metadata" (dict "root" $ "component" "agent" "labels" .Values.agent.podLabels "annotations" .Values.agent.podAnnotations) | nindent 6 }}
    spec:
      {{- include "folkmoot.pod" . | nindent 6 }}
      {{- if $usesAccount }}
      serviceAccountName: {{ $name }}
      {{- end }}
      automountServiceAccountToken: false
      affinity: {{ toJson .Values.agent.affinity }}
      nodeSelector: {{ toJson .Values.agent.nodeSelector }}
      tolerations: {{ toJson .Values.agent.tolerations }}
      containers:
        - name: agent
          {{- include "folkmoot.container" . | nindent 10 }}
          resources: {{ toJson .Values.agent.resources }}
          env:
            - { name: NODE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
            {{- include "folkmoot.client" (dict "root" $ "user" "agent" "usesAccount" $usesAccount) | nindent 12 }}
            {{- with .Values.agent.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          args:
            - agent
            - --node=$(NODE)
            {{- with .Values.agent.environment }}
            - --environment={{ . }}
            {{- end }}
            {{- range .Values.agent.namespaces }}
            - --namespace={{ . }}
            {{- end }}
            - --log-format=json
            - --dns-listen=0.0.0.0:8600
            {{- range .Values.agent.dnsAllow }}
            - --dns-allow={{ . }}
            {{- end }}
            - --http-listen=0.0.0.0:8500
            - --http-cert-file=/etc/folkmoot/client/tls.crt
            - --http-key-file=/etc/folkmoot/client/tls.key
            - --http-token-file=/etc/folkmoot/http/tokens
            - --xds-listen=0.0.0.0:8502
            - --xds-cert-file=/etc/folkmoot/client/tls.crt
            - --xds-key-file=/etc/folkmoot/client/tls.key
            - --xds-trusted-ca-file=/etc/folkmoot/client/ca.crt
            {{- range .Values.agent.args }}
            - {{ quote . }}
            {{- end }}
          livenessProbe:
            httpGet: { path: /livez, port: 8500, scheme: HTTPS }
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            # Keys are not cached on disk. An agent that restarts during an outage must still serve discovery.
            httpGet: { path: "/readyz?exclude=keys", port: 8500, scheme: HTTPS }
            periodSeconds: 3
            timeoutSeconds: 5
          volumeMounts:
            - { name: data, mountPath: /var/lib/folkmoot }
            - { name: client, mountPath: /etc/folkmoot/client }
            - { name: tokens, mountPath: /etc/folkmoot/http }
            {{- if $usesAccount }}
            - { name: account, mountPath: /etc/folkmoot/account }
            {{- else if .Values.auth.enabled }}
            - { name: passwords, mountPath: /etc/folkmoot/passwords }
            {{- end }}
            {{- with .Values.agent.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - { name: data, emptyDir: {} }
        - { name: client, secret: { secretName: {{ $certificate }}, defaultMode: 0440 } }
        - { name: tokens, secret: { secretName: {{ quote $tokens }}, defaultMode: 0440 } }
        {{- if $usesAccount }}
        - name: account
          projected:
            sources:
              - serviceAccountToken:
                  path: token
                  audience: {{ (include "folkmoot.serviceAccounts" . | fromJson).audience | quote }}
        {{- else if .Values.auth.enabled }}
        - name: passwords
          secret:
            secretName: {{ include "folkmoot.name" . }}-passwords
            items: [{ key: agent, path: agent }]
            defaultMode: 0440
        {{- end }}
        {{- with .Values.agent.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  {{- include "folkmoot.metadata" (dict "root" $ "component" "agent") | nindent 2 }}
spec:
  # A registration belongs to one agent, so a pod must always reach the same one.
  internalTrafficPolicy: Local
  selector: { {{ $labels }} }
  ports:
    - { name: dns, port: 53, targetPort: 8600, protocol: UDP }
    - { name: dns-tcp, port: 53, targetPort: 8600, protocol: TCP }
    - { name: https, port: 8500 }
    - { name: xds, port: 8502 }
{{- end }}

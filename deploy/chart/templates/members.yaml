{{- $name := include "folkmoot.name" . }}
{{- $labels := include "folkmoot.members" . }}
{{- $scheme := include "folkmoot.scheme" . }}
{{- $cluster := include "folkmoot.cluster" . }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if ne $cluster (dig "metadata" "annotations" "folkmoot/cluster" $cluster $installed) }}
{{- fail "members and clusterDomain cannot change: restore a backup into a new installation" }}
{{- end }}
{{- if and (hasPrefix "file:" .Values.backup.to) (not .Values.backup.claim) }}
{{- fail "backup.to names a directory: set backup.claim to a volume that all members share" }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: { {{ $labels }} }
  annotations: { folkmoot/cluster: {{ quote $cluster }} }
spec:
  replicas: {{ .Values.members }}
  serviceName: {{ $name }}-members
  # No member is ready without a quorum. Updates still replace one pod at a time.
  podManagementPolicy: Parallel
  # Leaves time for cached addresses of a replaced pod to expire before the next pod stops.
  minReadySeconds: 30
  selector:
    matchLabels: { {{ $labels }} }
  template:
    metadata:
      labels: { {{ $labels }} }
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "folkmoot.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      {{- if .Values.oneMemberPerNode }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: { matchLabels: { {{ $labels }} } }
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { {{ $labels }} } }
      # The names of members are complete, so a lookup can skip the search domains.
      dnsConfig: { options: [{ name: ndots, value: "3" }] }
      {{- if .Values.restore }}
      initContainers:
        - name: restore
          {{- include "folkmoot.member" . | nindent 10 }}
          args:
            - snapshot
            - restore
            {{- include "folkmoot.identity" . | nindent 12 }}
            {{- with index .Values.settings "storage-engine" }}
            - --storage-engine={{ . }}
            {{- end }}
            {{- if .Values.backup.keySecret }}
            - --backup-key-file=/etc/folkmoot/backup/key
            {{- end }}
            {{- toStrings .Values.restore | toYaml | nindent 12 }}
      {{- end }}
      containers:
        - name: member
          {{- include "folkmoot.member" . | nindent 10 }}
          args:
            - serve
            {{- include "folkmoot.identity" . | nindent 12 }}
            - --initial-cluster-state=auto
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --listen-peer-urls=https://0.0.0.0:2380
            - --peer-cert-file=/etc/folkmoot/peer/tls.crt
            - --peer-key-file=/etc/folkmoot/peer/tls.key
            - --peer-trusted-ca-file=/etc/folkmoot/peer/ca.crt
            - --peer-client-cert-auth
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --advertise-client-urls={{ $scheme }}://$(POD).{{ include "folkmoot.domain" . }}:2379
            {{- if ne .Values.tls.clients "none" }}
            - --cert-file=/etc/folkmoot/server/tls.crt
            - --key-file=/etc/folkmoot/server/tls.key
            {{- end }}
            {{- if eq .Values.tls.clients "mutual" }}
            - --trusted-ca-file=/etc/folkmoot/server/ca.crt
            - --client-cert-auth
            {{- end }}
            {{- if .Values.backup.to }}
            - --backup-to={{ .Values.backup.to }}
            - --backup-interval={{ .Values.backup.interval }}
            - --backup-keep={{ .Values.backup.keep }}
            {{- if .Values.backup.keySecret }}
            - --backup-key-file=/etc/folkmoot/backup/key
            {{- end }}
            {{- end }}
            {{- /* Without toJson, Helm prints large numbers with an exponent. */}}
            {{- range $flag, $value := .Values.settings }}
            - {{ printf "--%s=%s" $flag (ternary $value (toJson $value) (kindIs "string" $value)) | quote }}
            {{- end }}
          ports:
            - { name: client, containerPort: 2379 }
            - { name: peer, containerPort: 2380 }
            - { name: metrics, containerPort: 2381 }
          # The client port is silent without a quorum, and a restart would not bring the quorum back.
          # An empty member answers no probe while it waits for the others, so the start may take an hour.
          startupProbe:
            httpGet: { path: /livez, port: metrics }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 1800
          livenessProbe:
            httpGet: { path: /livez, port: metrics }
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            periodSeconds: 3
            timeoutSeconds: 5
      volumes:
        - { name: peer, secret: { secretName: {{ $name }}-peer, defaultMode: 0440 } }
        {{- if ne .Values.tls.clients "none" }}
        - { name: server, secret: { secretName: {{ $name }}-server, defaultMode: 0440 } }
        - { name: client, secret: { secretName: {{ $name }}-root, defaultMode: 0440 } }
        {{- end }}
        {{- with .Values.backup.keySecret }}
        - { name: backup-key, secret: { secretName: {{ quote . }}, defaultMode: 0440 } }
        {{- end }}
        {{- with .Values.backup.claim }}
        - { name: backups, persistentVolumeClaim: { claimName: {{ quote . }} } }
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ .Values.storage.size }} } }
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-members
  labels: { {{ $labels }} }
spec:
  clusterIP: None
  # Members must find each other to become ready.
  publishNotReadyAddresses: true
  selector: { {{ $labels }} }
  ports:
    - { name: client, port: 2379 }
    - { name: peer, port: 2380 }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: { {{ $labels }} }
spec:
  selector: { {{ $labels }} }
  ports:
    - { name: client, port: 2379 }
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: { {{ $labels }} }
  annotations: {{ toJson .Values.serviceAccountAnnotations }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: { {{ $labels }} }
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { {{ $labels }} }

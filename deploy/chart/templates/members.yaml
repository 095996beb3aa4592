{{- $name := include "folkmoot.name" . }}
{{- $labels := include "folkmoot.members" . }}
{{- $scheme := include "folkmoot.scheme" . }}
{{- $clientTls := include "folkmoot.clientTls" . }}
{{- $defaults := include "folkmoot.defaults" . }}
{{- $backupTo := ternary "" .Values.backup.to (eq .Values.backup.to "none") }}
{{- if and .Release.IsInstall (eq $defaults "new") (not .Values.backup.to) }}
{{- fail "a cluster needs backups: set backup.to to their destination, or to none to decline them" }}
{{- end }}
{{- $storage := toJson .Values.storage }}
{{- $installed := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if ne $storage (dig "metadata" "annotations" "folkmoot/storage" $storage $installed) }}
{{- fail "Kubernetes cannot change the storage of a StatefulSet: follow docs/guides/chart.md#larger-volumes" }}
{{- end }}
{{- /* Volumes outlive their StatefulSet. Argo CD cannot look them up, but runs the job of resize.yaml, which does. */}}
{{- if not $installed }}
  {{- $replicasMax := 7 }}
  {{- range untilStep (int .Values.replicas) $replicasMax 1 | reverse }}
    {{- $claim := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (print "data-" $name "-" .) }}
    {{- if and $claim (not $claim.metadata.deletionTimestamp) }}
      {{- fail (printf "volumes of a larger cluster remain: install with at least %d replicas, and shrink afterwards" (add1 .)) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if and (or .Values.backup.restoreIfEmpty .Values.backup.abandonHistory) (not $backupTo) }}
{{- fail "backup.restoreIfEmpty and backup.abandonHistory need a destination: set backup.to" }}
{{- end }}
{{- if and .Values.tls.crl (ne $clientTls "mutual") }}
{{- fail "tls.crl has no effect, because members check no client certificates: set tls.clients to mutual, or remove it" }}
{{- end }}
{{- if and (hasPrefix "file:" .Values.backup.to) (not .Values.backup.claim) }}
{{- fail "backup.to names a directory: set backup.claim to a volume that all members share" }}
{{- end }}

{{- $annotations := dict "folkmoot/cluster" (include "folkmoot.cluster" .) "folkmoot/storage" $storage }}
{{- $_ := set $annotations "folkmoot/defaults" (include "folkmoot.defaultsMark" .) }}
{{- $podAnnotations := deepCopy .Values.podAnnotations }}
{{- /* A member reads its users and issuers at its start. As annotations, they change together with the pod. */}}
{{- if .Values.auth.enabled }}{{ $_ := set $podAnnotations "folkmoot/users" (include "folkmoot.users" .) }}{{ end }}
{{- $issuers := include "folkmoot.issuers" . }}
{{- if $issuers }}{{ $_ := set $podAnnotations "folkmoot/issuers" $issuers }}{{ end }}
{{- $accounts := include "folkmoot.serviceAccounts" . | fromJson }}
{{- $links := include "folkmoot.links" . | fromJson }}

{{- $affinity := deepCopy .Values.affinity }}
{{- if .Values.oneMemberPerNode }}
  {{- $required := "requiredDuringSchedulingIgnoredDuringExecution" }}
  {{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" (printf "matchLabels: { %s }" $labels | fromYaml) }}
  {{- $terms := append (dig "podAntiAffinity" $required list $affinity) $term }}
  {{- $affinity = mergeOverwrite $affinity (dict "podAntiAffinity" (dict $required $terms)) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "folkmoot.metadata" (dict "root" $ "component" "member" "annotations" $annotations) | nindent 2 }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-members
  # No member is ready without a quorum, so all must start together.
  podManagementPolicy: Parallel
  # A rolling update would stop a pod while another one is down. The pod of roll.yaml replaces them instead.
  updateStrategy: { type: OnDelete }
  minReadySeconds: {{ .Values.rollout.minReadySeconds }}
  selector:
    matchLabels: { {{ $labels }} }
  template:
    metadata:
      {{- include "folkmoot.metadata" (dict "root" $ "component" "member" "labels" .Values.podLabels "annotations" $podAnnotations) | nindent 6 }}
    spec:
      {{- include "folkmoot.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      affinity: {{ toJson $affinity }}
      topologySpreadConstraints:
        {{- with .Values.topologySpreadConstraints }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { {{ $labels }} } }
        {{- end }}
      # The names of members are complete, so a lookup can skip the search domains.
      dnsConfig: { options: [{ name: ndots, value: "3" }] }
      {{- if .Values.importArgs }}
      initContainers:
        - name: import
          {{- include "folkmoot.container" . | nindent 10 }}
          resources: {{ toJson .Values.resources }}
          env:
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          envFrom: {{ toJson .Values.extraEnvFrom }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/folkmoot }
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
          args:
            - import
            - --skip-existing
            {{- include "folkmoot.identity" . | nindent 12 }}
            {{- with index .Values.settings "storage-engine" }}
            - --storage-engine={{ . }}
            {{- end }}
            {{- toStrings .Values.importArgs | toYaml | nindent 12 }}
      {{- end }}
      containers:
        - name: member
          {{- include "folkmoot.container" . | nindent 10 }}
          resources: {{ toJson .Values.resources }}
          env:
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            {{- include "folkmoot.client" (dict "root" $ "user" "root") | nindent 12 }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          envFrom:
            {{- with .Values.backup.credentialsSecret }}
            - secretRef: { name: {{ quote . }} }
            {{- end }}
            {{- with .Values.extraEnvFrom }}{{ toYaml . | nindent 12 }}{{ end }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/folkmoot }
            - { name: peer, mountPath: /etc/folkmoot/peer }
            {{- if ne .Values.tls.clients "none" }}
            - { name: server, mountPath: /etc/folkmoot/server }
            - { name: client, mountPath: /etc/folkmoot/client }
            {{- end }}
            {{- if .Values.tls.crl }}
            - { name: revoked, mountPath: /etc/folkmoot/revoked }
            {{- end }}
            {{- if .Values.auth.enabled }}
            - { name: auth, mountPath: /etc/folkmoot/auth }
            - { name: passwords, mountPath: /etc/folkmoot/passwords }
            {{- range $user, $_ := $links }}
            - { name: {{ $user }}, mountPath: /etc/folkmoot/{{ $user }} }
            {{- end }}
            {{- end }}
            {{- if $accounts.enabled }}
            - { name: kubernetes, mountPath: /etc/folkmoot/kubernetes }
            {{- end }}
            {{- if .Values.backup.keySecret }}
            - { name: backup-key, mountPath: /etc/folkmoot/backup }
            {{- end }}
            {{- if .Values.backup.claim }}
            - { name: backups, mountPath: /var/backups/folkmoot }
            {{- end }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
          args:
            - serve
            {{- include "folkmoot.identity" . | nindent 12 }}
            - --initial-cluster-state=auto
            # Growing from one member to seven adds six learners at once.
            - --max-learners=6
            {{- if .Values.auth.enabled }}
            - --auth-file=/etc/folkmoot/auth/users.json
            {{- end }}
            {{- if $issuers }}
            - --issuers-file=/etc/folkmoot/auth/issuers.json
            {{- end }}
            {{- if ternary (ne $defaults "former") .Values.auditLog (kindIs "invalid" .Values.auditLog) }}
            - --audit-log=/var/lib/folkmoot/audit.log
            {{- end }}
            - --listen-metrics-urls=http://0.0.0.0:2381{{ if include "folkmoot.scraperLogsIn" . }},https://0.0.0.0:2381{{ end }}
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
            {{- if eq $clientTls "mutual" }}
            - --trusted-ca-file=/etc/folkmoot/server/ca.crt
            - --client-cert-auth
            {{- end }}
            {{- if .Values.tls.crl }}
            - --client-crl-file=/etc/folkmoot/revoked/crl.pem
            {{- end }}
            {{- if $backupTo }}
            - --backup-to={{ $backupTo }}
            - --backup-interval={{ .Values.backup.interval }}
            - --backup-keep={{ .Values.backup.keep }}
            {{- if .Values.backup.restoreIfEmpty }}
            - --restore-if-empty
            {{- end }}
            {{- with .Values.backup.abandonHistory }}
            - --abandon-history={{ . }}
            {{- end }}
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
          # No probe restarts a member: one that is too busy to answer may still be needed for the quorum. This probe
          # only marks the moment from which the member may vote.
          startupProbe:
            httpGet: { path: "/livez?exclude=serializable_read", port: metrics }
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 2147483647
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
        {{- if .Values.tls.crl }}
        - { name: revoked, configMap: { name: {{ $name }}-revoked } }
        {{- end }}
        {{- if .Values.auth.enabled }}
        - name: auth
          downwardAPI:
            items:
              - { path: users.json, fieldRef: { apiVersion: v1, fieldPath: "metadata.annotations['folkmoot/users']" } }
              {{- if $issuers }}
              - { path: issuers.json, fieldRef: { apiVersion: v1, fieldPath: "metadata.annotations['folkmoot/issuers']" } }
              {{- end }}
        - { name: passwords, secret: { secretName: {{ $name }}-passwords, defaultMode: 0440 } }
        {{- range $user, $link := $links }}
        - { name: {{ $user }}, secret: { secretName: {{ $link.passwordSecret }}, defaultMode: 0440 } }
        {{- end }}
        {{- end }}
        {{- if $accounts.enabled }}
        # Every service account may read the public keys of the API server, so the members need no role.
        - name: kubernetes
          projected:
            sources:
              - serviceAccountToken: { path: token }
              - configMap: { name: kube-root-ca.crt, items: [{ key: ca.crt, path: ca.crt }] }
        {{- end }}
        {{- with .Values.backup.keySecret }}
        - { name: backup-key, secret: { secretName: {{ quote . }}, defaultMode: 0440 } }
        {{- end }}
        {{- with .Values.backup.claim }}
        - { name: backups, persistentVolumeClaim: { claimName: {{ quote . }} } }
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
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
  {{- include "folkmoot.metadata" (dict "root" $ "component" "member") | nindent 2 }}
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
  {{- include "folkmoot.metadata" (dict "root" $ "component" "member" "annotations" .Values.service.annotations) | nindent 2 }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector: { {{ $labels }} }
  ports:
    - { name: client, port: 2379 }
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  {{- include "folkmoot.metadata" (dict "root" $ "component" "member" "annotations" .Values.serviceAccountAnnotations) | nindent 2 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  {{- include "folkmoot.metadata" (dict "root" $ "component" "member") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { {{ $labels }} }

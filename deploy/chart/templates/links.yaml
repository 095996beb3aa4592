{{- range $component, $link := include "folkmoot.links" . | fromJson }}
{{- if $link.enabled }}
{{- $name := print (include "folkmoot.name" $) "-" $component }}
{{- $metadata := include "folkmoot.metadata" (dict "root" $ "component" $component) }}
{{- $labels := printf "%s, app.kubernetes.io/component: %s" (include "folkmoot.labels" $) $component }}
{{- $readsKubernetes := eq $component "from-kubernetes" }}
{{- $hasTls := ne $.Values.tls.clients "none" }}
{{- $hasPassword := and $.Values.auth.enabled (ne (include "folkmoot.clientTls" $) "mutual") }}
{{- /* Installations in different namespaces may have the same name, and link the same namespace. */}}
{{- $role := print $name "." $.Release.Namespace }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  {{- $metadata | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $role }}
  namespace: {{ quote $link.kubernetesNamespace }}
  {{- $metadata | nindent 2 }}
rules:
  {{- if $readsKubernetes }}
  - { apiGroups: [""], resources: [services], verbs: [list, watch] }
  - { apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, watch] }
  {{- else }}
  - { apiGroups: [""], resources: [services], verbs: [list, create, update, delete] }
  - { apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [list, create, update, delete] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $role }}
  namespace: {{ quote $link.kubernetesNamespace }}
  {{- $metadata | nindent 2 }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $role }} }
subjects: [{ kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote $.Release.Namespace }} }]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  {{- $metadata | nindent 2 }}
spec:
  replicas: 2
  # A link has no probe. It exits if its settings are refused, and such a pod must not replace a working one.
  minReadySeconds: 10
  selector:
    matchLabels: { {{ $labels }} }
  template:
    metadata:
      {{- $metadata | nindent 6 }}
    spec:
      {{- include "folkmoot.pod" $ | nindent 6 }}
      serviceAccountName: {{ $name }}
      nodeSelector: {{ toJson $.Values.nodeSelector }}
      tolerations: {{ toJson $.Values.tolerations }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: { matchLabels: { {{ $labels }} } }
      containers:
        - name: link
          {{- include "folkmoot.container" $ | nindent 10 }}
          resources: {{ $.Values.links.resources | default dict | toJson }}
          env:
            {{- include "folkmoot.client" (dict "root" $ "user" $component) | nindent 12 }}
          args:
            - link
            - --name={{ $component }}
            {{- with $link.environment }}
            - --environment={{ . }}
            {{- end }}
            {{- if $readsKubernetes }}
            - --from=kubernetes
            - --namespace={{ $link.kubernetesNamespace }}
            - {{ print "--as=" $link.namespace | quote }}
            {{- else }}
            - --to=kubernetes
            - {{ print "--namespace=" $link.namespace | quote }}
            - --as={{ $link.kubernetesNamespace }}
            {{- end }}
            {{- range $link.services }}
            - --service={{ . }}
            {{- end }}
            {{- range $link.args }}
            - {{ quote . }}
            {{- end }}
          volumeMounts:
            {{- if $hasTls }}
            - { name: client, mountPath: /etc/folkmoot/client }
            {{- end }}
            {{- if $hasPassword }}
            - { name: password, mountPath: /etc/folkmoot/passwords }
            {{- end }}
      volumes:
        {{- if $hasTls }}
        - { name: client, secret: { secretName: {{ $name }}, defaultMode: 0440 } }
        {{- end }}
        {{- if $hasPassword }}
        - name: password
          secret:
            secretName: {{ $link.passwordSecret }}
            items: [{ key: password, path: {{ $component }} }]
            defaultMode: 0440
        {{- end }}
{{- end }}
{{- end }}

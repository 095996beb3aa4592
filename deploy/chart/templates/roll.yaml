{{- /* Replaces the outdated pods of members, each only while the other voters are a majority. */}}
{{- $name := include "folkmoot.name" . }}
{{- $pods := list }}
{{- range until (int .Values.replicas) }}{{ $pods = append $pods (print $name "-" .) }}{{ end }}
{{- /* Each change of the members starts a new pod here, so that `helm --wait` waits for the end of the rollout. */}}
{{- $checksum := include (print .Template.BasePath "/members.yaml") . | sha256sum }}
{{- $annotations := merge (dict "folkmoot/members" $checksum) .Values.rollout.podAnnotations }}
{{ include "folkmoot.account" (dict "root" $ "component" "roll") }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ $name }}] }
  - { apiGroups: [""], resources: [pods], verbs: [get, delete], resourceNames: {{ toJson $pods }} }
  - { apiGroups: [""], resources: [pods/eviction], verbs: [create], resourceNames: {{ toJson $pods }} }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}-roll
  {{- include "folkmoot.metadata" (dict "root" $ "component" "roll") | nindent 2 }}
spec:
  replicas: 1
  strategy: { type: Recreate }
  progressDeadlineSeconds: 3600
  selector:
    matchLabels: { {{ include "folkmoot.labels" . }}, app.kubernetes.io/component: roll }
  template:
    metadata:
      {{- include "folkmoot.metadata" (dict "root" $ "component" "roll" "labels" .Values.rollout.podLabels "annotations" $annotations) | nindent 6 }}
    spec:
      {{- include "folkmoot.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}-roll
      nodeSelector: {{ toJson .Values.nodeSelector }}
      affinity: {{ toJson (.Values.rollout.affinity | default dict) }}
      tolerations: {{ toJson .Values.tolerations }}
      # The command has nothing to save.
      terminationGracePeriodSeconds: 1
      containers:
        - name: roll
          {{- include "folkmoot.container" . | nindent 10 }}
          resources: {{ toJson .Values.rollout.resources }}
          args: [statefulset, roll, {{ $name }}]
          readinessProbe:
            exec: { command: [folkmoot, statefulset, status, {{ $name }}] }
            # Helm changes the StatefulSet after this Deployment.
            initialDelaySeconds: 5
            timeoutSeconds: 10
            failureThreshold: 1

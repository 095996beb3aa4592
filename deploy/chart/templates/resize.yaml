{{- /*
Changes the member table before the number of pods changes. It runs before each upgrade, so an image that does not start
never reaches a member.
*/}}
{{- $name := include "folkmoot.name" . }}
{{- $replicasMax := 7 }}
{{- $surplus := list }}
{{- range untilStep (int .Values.replicas) $replicasMax 1 }}{{ $surplus = append $surplus (print "data-" $name "-" .) }}{{ end }}
{{- $hook := dict "helm.sh/hook" "pre-upgrade,pre-rollback" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
{{ include "folkmoot.account" (dict "root" $ "component" "resize" "annotations" $hook) }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [{{ $name }}] }
  {{- /* An empty list of names would permit all claims. */}}
  {{- with $surplus }}
  - { apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, delete], resourceNames: {{ toJson . }} }
  {{- end }}
{{- /* A rollback names no size and can be automatic, so it must not remove a voter and delete its volume. */}}
{{- range $job, $event := dict "resize" "pre-upgrade" "rollback" "pre-rollback" }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $job }}
  {{- include "folkmoot.metadata" (dict "root" $ "component" "resize" "annotations" (merge (dict "helm.sh/hook" $event "helm.sh/hook-weight" "1") $hook)) | nindent 2 }}
spec:
  # The command retries by itself. A late job must not remove members after Helm's timeout of 5 minutes.
  backoffLimit: 0
  activeDeadlineSeconds: 240
  template:
    metadata:
      {{- include "folkmoot.metadata" (dict "root" $ "component" "resize" "labels" $.Values.rollout.podLabels "annotations" $.Values.rollout.podAnnotations) | nindent 6 }}
    spec:
      {{- include "folkmoot.pod" $ | nindent 6 }}
      serviceAccountName: {{ $name }}-resize
      nodeSelector: {{ toJson $.Values.nodeSelector }}
      affinity: {{ toJson ($.Values.rollout.affinity | default dict) }}
      tolerations: {{ toJson $.Values.tolerations }}
      # The command has nothing to save.
      terminationGracePeriodSeconds: 1
      restartPolicy: Never
      containers:
        - name: resize
          {{- include "folkmoot.container" $ | nindent 10 }}
          resources: {{ toJson $.Values.rollout.resources }}
          args: [statefulset, resize, {{ $name }}, "--initial-cluster={{ include "folkmoot.cluster" $ }}"]
          env:
            - { name: KEEP_VOTERS, value: {{ eq $job "rollback" | quote }} }
            {{- include "folkmoot.client" (dict "root" $ "user" "root") | nindent 12 }}
          volumeMounts:
            - { name: client, mountPath: /etc/folkmoot/client }
            - { name: passwords, mountPath: /etc/folkmoot/passwords }
      # This upgrade may be the one that creates the secrets. Only a change of the size needs them.
      volumes:
        - { name: client, secret: { secretName: {{ $name }}-root, defaultMode: 0440, optional: true } }
        - { name: passwords, secret: { secretName: {{ $name }}-passwords, defaultMode: 0440, optional: true } }
{{- end }}

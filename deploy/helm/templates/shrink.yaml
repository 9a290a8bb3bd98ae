{{- /*
Removes the members beyond replicaCount while their pods still run, so that the quorum shrinks first. It runs again afterwards,
for a pod that has joined in between. It also refuses to go back before a restore, which a rollback would do without rendering.
*/}}
{{- $name := include "kelson.name" . }}
# Tells the next upgrade's hook whether it lowers the size.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kelson.metadata" (dict "root" . "name" (print $name "-deployed")) | nindent 2 }}
data:
  peerUrls: {{ include "kelson.urls" (dict "root" . "from" 0 "to" .Values.replicaCount "port" 2380) | quote }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "kelson.metadata" (dict "root" . "name" (print $name "-shrink")) | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade,post-upgrade,pre-rollback,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 0
  template:
    metadata:
      labels:
        {{- include "kelson.labels" . | nindent 8 }}
        app.kubernetes.io/component: shrink
    spec:
      {{- include "kelson.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: shrink
          {{- include "kelson.container" . | nindent 10 }}
          args:
            - shrink
            - --endpoints={{ include "kelson.urls" (dict "root" . "from" 0 "to" (min .Values.replicaCount 3) "port" 2379) }}
            - --peer-urls={{ include "kelson.urls" (dict "root" . "from" .Values.replicaCount "to" 10 "port" 2380) }}
            - {{ print "--timeout=" .Values.shrinkTimeout | quote }}
          env:
            - name: KELSON_DEPLOYED_PEER_URLS
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-deployed, key: peerUrls, optional: true}
            - name: KELSON_RESTORED_REVISION
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-restored, key: revision, optional: true}
            - {name: KELSON_TARGET_REVISION, value: {{ include "kelson.revision" . | default "0" | quote }}}
            {{- include "kelson.clientEnv" . | nindent 12 }}
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 128Mi}
          volumeMounts:
            - {name: client, mountPath: /etc/kelson/client, readOnly: true}
      volumes:
        - name: client
          # Argo CD runs the hook before its first sync too.
          secret: {secretName: {{ include "kelson.secret" (dict "root" . "use" "client") | quote }}, defaultMode: 0440, optional: true}

{{- /* Restores a backup to the volume of the first pod of a new StatefulSet. It is rendered by itself; see docs/helm.md. */}}
{{- $restore := .Values.restore }}
{{- if or $restore.snapshot.claimName $restore.archive.at }}
{{- if and $restore.snapshot.claimName $restore.archive.at }}{{ fail "give restore.snapshot.claimName or restore.archive.at, not both" }}{{ end }}
{{- if .Release.IsUpgrade }}{{ fail "an upgrade takes only restore.revision; first create the restore's Job as docs/helm.md describes" }}{{ end }}
{{- $revision := required "a restore needs restore.revision" (include "kelson.revision" .) }}
{{- $set := include "kelson.set" . }}
{{- $first := dict "root" . "from" 0 "to" 1 "port" 2380 }}
{{- $secrets := dict "encryption" .Values.encryption.existingSecret "identity" $restore.identitySecret }}
{{- /*
With OnRootMismatch, the kubelet skips a claim that it has mounted before, so the Job could not read a snapshot that root has copied in
since. An archive's volume keeps the policy, because the members write its files themselves.
*/}}
{{- $values := .Values }}
{{- if and $restore.snapshot.claimName .Values.podSecurityContext }}
{{- $values = set (deepCopy .Values) "podSecurityContext" (omit .Values.podSecurityContext "fsGroupChangePolicy") }}
{{- end }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "kelson.metadata" (dict "root" . "name" (printf "data-%s-0" $set)) | nindent 2 }}
  annotations: {helm.sh/resource-policy: keep}
spec:
  {{- include "kelson.claim" . | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "kelson.metadata" (dict "root" . "name" (print "restore-" $revision)) | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    {{- include "kelson.jobPod" (dict "root" (dict "Values" $values "Release" .Release) "component" "restore") | nindent 4 }}
      containers:
        - name: restore
          {{- include "kelson.container" . | nindent 10 }}
          args:
            - snapshot
            - restore
            {{- if $restore.archive.at }}
            - {{ required "restore.archive.at needs archive.url" .Values.archive.url | quote }}
            - {{ print "--at=" $restore.archive.at | quote }}
            {{- with $restore.archive.timeline }}
            - {{ print "--timeline=" (include "kelson.text" .) | quote }}
            {{- end }}
            {{- else }}
            - {{ print "/restore/" $restore.snapshot.path | quote }}
            {{- end }}
            - --data-dir=/var/lib/etcd/data
            - --name={{ $set }}-0
            - --initial-advertise-peer-urls={{ include "kelson.urls" $first }}
            - --initial-cluster={{ $set }}-0={{ include "kelson.urls" $first }}
            - --initial-cluster-token=restore-{{ $revision }}
            - --new-revision={{ $revision }}
            {{- if $secrets.encryption }}
            - --encryption-key-file=/etc/kelson/encryption/keys
            {{- end }}
            {{- if $secrets.identity }}
            - --identity=/etc/kelson/identity/identity
            {{- end }}
          {{- if $restore.archive.at }}
          env:
            {{- if .Values.extraEnv }}
            {{- include "kelson.extraEnv" . | nindent 12 }}
            {{- end }}
            - {name: TMPDIR, value: /restore}
          {{- with .Values.archive.existingSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          {{- end }}
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd}
            - {name: source, mountPath: /restore, readOnly: {{ not $restore.archive.at }}}
            {{- if $restore.archive.at }}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
            {{- end }}
            {{- range $directory, $secret := $secrets }}
            {{- if $secret }}
            - {name: {{ $directory }}, mountPath: /etc/kelson/{{ $directory }}, readOnly: true}
            {{- end }}
            {{- end }}
      volumes:
        - name: data
          persistentVolumeClaim: {claimName: data-{{ $set }}-0}
        - name: source
          {{- if $restore.snapshot.claimName }}
          persistentVolumeClaim: {claimName: {{ quote $restore.snapshot.claimName }}}
          {{- else }}
          emptyDir: {}
          {{- end }}
        {{- range $directory, $secret := $secrets }}
        {{- if $secret }}
        - name: {{ $directory }}
          secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
        {{- end }}
        {{- end }}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}

{{- /*
The hooks. Before an upgrade or a rollback, `kelson shrink` waits until its rolling update is safe, and removes the members beyond
replicaCount while their pods still run. It also refuses to go back before a restore. Afterwards it runs again, for a pod that has
joined in between.

A rollback runs the hooks that were rendered for its revision, and Argo CD renders without the cluster. So only the hook before an
upgrade uses `lookup`, and all of them can do with the ConfigMap.

The hook checks once, not before each pod. It exists because Kubernetes without the feature gate MaxUnavailableStatefulSet replaces
pods from the highest ordinal down, and stops a healthy pod even if one with a lower ordinal is down. With that gate, which is on from
1.37, Kubernetes first replaces the outdated pods that are not ready, and the others only while all pods are ready. The hook always
assumes the first order, so it can refuse an upgrade that would be safe. If it reaches no member, it takes the cluster for down, and
lets the update proceed.
*/}}
{{- $name := include "kelson.name" . }}
{{- $live := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "kelson.set" .) }}
{{- $digest := include "kelson.digest" . }}
# Tells the next upgrade's hook whether it lowers the size, and whether it replaces the pods.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kelson.metadata" (dict "root" . "name" (print $name "-deployed")) | nindent 2 }}
data:
  peerUrls: {{ include "kelson.urls" (dict "root" . "from" 0 "to" .Values.replicaCount "port" 2380) | quote }}
  template: {{ quote $digest }}

{{- /* The surplus pods whose volumes have never been mounted: a claim is not bound, or its first pod has no node yet. */}}
{{- $unused := list }}
{{- range untilStep (int .Values.replicaCount) (int ($live.spec).replicas) 1 }}
{{- $podName := printf "%s-%d" $live.metadata.name . }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (print "data-" $podName) }}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace $podName }}
{{- $isUnused := not ($claim.spec).volumeName }}
{{- if and $claim $pod (not ($pod.spec).nodeName) }}
{{- $claimed := (toDate "2006-01-02T15:04:05Z07:00" $claim.metadata.creationTimestamp).Unix }}
{{- $isUnused = or $isUnused (le (toDate "2006-01-02T15:04:05Z07:00" $pod.metadata.creationTimestamp).Unix (add1 $claimed)) }}
{{- end }}
{{- if and $isUnused (not ($claim.spec).dataSource) (not ($claim.spec).dataSourceRef) }}
{{- $unused = append $unused (include "kelson.urls" (dict "root" $ "from" . "to" (add1 .) "port" 2380)) }}
{{- end }}
{{- end }}

{{- /* Under Argo CD the first hook is a wave of the sync, because the first PreSync would come before the service account. */}}
{{- $hooks := list
  (dict "suffix" "" "helm" "pre-upgrade" "argo" "Sync" "live" $live "unused" $unused "target" $digest)
  (dict "suffix" "-rollback" "helm" "pre-rollback" "argo" "Skip" "target" $digest)
  (dict "suffix" "-after" "helm" "post-upgrade,post-rollback" "argo" "PostSync") }}
{{- range $hook := $hooks }}
{{- with $ }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "kelson.metadata" (dict "root" . "name" (print $name "-shrink" $hook.suffix)) | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $hook.helm }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    argocd.argoproj.io/hook: {{ $hook.argo }}
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation,HookSucceeded
    argocd.argoproj.io/sync-wave: "-1"
spec:
  backoffLimit: 0
  # Helm leaves a hook running when it times out, and a pod that starts after that must not remove members. The pod has
  # shrinkTimeout to start, and as much to work. The minimum covers the 10 s of --settle.
  activeDeadlineSeconds: {{ max 15 (mul 2 (include "kelson.seconds" .Values.shrinkTimeout)) }}
  template:
    {{- include "kelson.jobPod" (dict "root" . "component" "shrink") | nindent 4 }}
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
              {{- /* Either can be the smaller: the ConfigMap after a failed upgrade, and the StatefulSet after `kubectl scale`. */}}
              {{- if gt (int (($hook.live).spec).replicas) (int .Values.replicaCount) }}
              {{- $recorded := dig "data" "peerUrls" "" (lookup "v1" "ConfigMap" .Release.Namespace (print $name "-deployed")) }}
              {{- $size := max $hook.live.spec.replicas (len (splitList "," $recorded)) }}
              value: {{ include "kelson.urls" (dict "root" . "from" 0 "to" $size "port" 2380) | quote }}
              {{- else }}
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-deployed, key: peerUrls, optional: true}
              {{- end }}
            {{- with $hook.unused }}
            - {name: KELSON_UNUSED_PEER_URLS, value: {{ join "," . | quote }}}
            {{- end }}
            - {name: KELSON_PROBE_URLS, value: {{ include "kelson.urls" (dict "root" . "from" 0 "to" 10 "port" 2381 "scheme" "http") | quote }}}
            {{- if and $hook.target (ne (dig "spec" "updateStrategy" "type" "" (default dict $hook.live)) "OnDelete") }}
            - {name: KELSON_TARGET_TEMPLATE, value: {{ quote $hook.target }}}
            - name: KELSON_DEPLOYED_TEMPLATE
              {{- with $hook.live }}
              {{- /*
              The ConfigMap is ahead of the StatefulSet if an upgrade has failed in between. A scale-down resumes a rolling update
              that has stalled at a surplus pod.
              */}}
              {{- $resumes := and (gt (int .spec.replicas) (int $.Values.replicaCount)) (ne (dig "status" "currentRevision" "" .) (dig "status" "updateRevision" "" .)) }}
              value: {{ ternary "" (dig "metadata" "annotations" "kelson/template" "" .) $resumes | quote }}
              {{- else }}
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-deployed, key: template, optional: true}
              {{- end }}
            {{- end }}
            - name: KELSON_RESTORED_REVISION
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-restored, key: revision, optional: true}
            - {name: KELSON_TARGET_REVISION, value: {{ include "kelson.revision" . | default "0" | quote }}}
            {{- include "kelson.clientEnv" . | nindent 12 }}
          {{- $resources := dict "requests" (dict "cpu" "10m" "memory" "32Mi") "limits" (dict "cpu" "500m" "memory" "128Mi") }}
          resources: {{ default $resources (.Values.jobs).resources | toJson }}
          volumeMounts:
            - {name: client, mountPath: /etc/kelson/client, readOnly: true}
      volumes:
        - name: client
          # Argo CD runs the hook before its first sync too.
          secret: {secretName: {{ include "kelson.secret" (dict "root" . "use" "client") | quote }}, defaultMode: 0440, optional: true}
{{- end }}
{{- end }}

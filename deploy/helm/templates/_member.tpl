{{/* The pod template of the members. */}}
{{- define "kelson.member" -}}
{{- $domain := include "kelson.domain" . -}}
{{- $secrets := include "kelson.secrets" . | fromYaml -}}
metadata:
  {{- include "kelson.podMetadata" (dict "root" . "labels" (include "kelson.selector" .)) | nindent 2 }}
spec:
  {{- include "kelson.pod" . | nindent 2 }}
  terminationGracePeriodSeconds: 60
  affinity:
    {{- with .Values.nodeAffinity }}
    nodeAffinity: {{ toJson . }}
    {{- end }}
    podAntiAffinity:
      {{- $selector := dict "matchLabels" (include "kelson.selector" . | fromYaml) | toJson }}
      {{- if eq .Values.antiAffinity "required" }}
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector: {{ $selector }}
      {{- end }}
      preferredDuringSchedulingIgnoredDuringExecution:
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - weight: 100
          podAffinityTerm:
            topologyKey: {{ . }}
            labelSelector: {{ $selector }}
        {{- end }}
  containers:
    - name: kelson
      {{- include "kelson.container" . | nindent 6 }}
      args:
        - --name=$(POD_NAME)
        - --data-dir=/var/lib/etcd/data
        - --listen-client-urls=https://0.0.0.0:2379
        - --advertise-client-urls=https://$(POD_NAME).{{ $domain }}:2379
        - --listen-peer-urls=https://0.0.0.0:2380
        - --initial-advertise-peer-urls=https://$(POD_NAME).{{ $domain }}:2380
        - --listen-metrics-urls=http://0.0.0.0:2381
        # The initial members, which every later pod queries.
        - --initial-cluster={{ include "kelson.urls" (dict "root" . "from" 0 "to" (min .Values.replicaCount 3) "port" 2380 "named" true) }}
        {{- with .Values.clusterToken }}
        - {{ print "--initial-cluster-token=" (include "kelson.text" .) | quote }}
        {{- end }}
        {{- if include "kelson.revision" . }}
        # A restored cluster is never bootstrapped, so pods without its data serve nothing.
        - --initial-cluster-state=existing
        {{- end }}
        {{- with .Values.restored }}
        - {{ print "--restored=" (include "kelson.text" .) | quote }}
        {{- with $.Values.restoredRevision }}
        - {{ print "--new-revision=" (include "kelson.text" .) | quote }}
        {{- end }}
        {{- end }}
        - --self-heal
        - --self-add
        - --self-add-instance=$(POD_UID)
        # Every other pod that there can be, so that scaling does not change the list.
        - --self-add-seeds={{ include "kelson.urls" (dict "root" . "from" (min .Values.replicaCount 3) "to" 9 "port" 2380) }}
        - --peer-cert-file=/etc/kelson/peer/tls.crt
        - --peer-key-file=/etc/kelson/peer/tls.key
        - --peer-trusted-ca-file=/etc/kelson/peer/ca.crt
        - --peer-client-cert-auth
        # A peer proves itself by the wildcard in its certificate. A pod's address says nothing, and reaches DNS late.
        - --peer-cert-allowed-hostname=peer.{{ $domain }}
        - --peer-skip-client-san-verification
        - --cert-file=/etc/kelson/server/tls.crt
        - --key-file=/etc/kelson/server/tls.key
        {{- if .Values.tls.clientCertAuth }}
        - --trusted-ca-file=/etc/kelson/server/ca.crt
        - --client-cert-auth
        {{- end }}
        - {{ print "--auto-compaction-retention=" (include "kelson.text" .Values.autoCompactionRetention) | quote }}
        {{- if $secrets.auth }}
        - --auth-root-password-file=/etc/kelson/auth/password
        {{- end }}
        {{- if $secrets.encryption }}
        - --encryption-key-file=/etc/kelson/encryption/keys
        {{- end }}
        {{- with .Values.archive }}
        {{- if .url }}
        - {{ print "--archive-url=" .url | quote }}
        - {{ print "--archive-retention=" .retention | quote }}
        {{- with .recipients }}
        - {{ print "--archive-recipient=" (join "," .) | quote }}
        {{- end }}
        {{- end }}
        {{- end }}
        {{- range .Values.extraArgs }}
        - {{ quote . }}
        {{- end }}
      env:
        - name: POD_NAME
          valueFrom:
            fieldRef: {fieldPath: metadata.name}
        - name: POD_UID
          valueFrom:
            fieldRef: {fieldPath: metadata.uid}
        # Unlike a flag, a variable does not fail an image that is older than the chart.
        - {name: ETCD_SELF_ADD_REJOIN_DELAY, value: {{ default "0s" .Values.rejoinDelay | quote }}}
        {{- /* A member refuses a variable whose flag is given too. */}}
        {{- $isOverridden := regexMatch "compact-near-quota|ETCD_COMPACT_NEAR_QUOTA" (toJson (list .Values.extraArgs .Values.extraEnv)) }}
        {{- if and (kindIs "bool" .Values.compactNearQuota) (not $isOverridden) }}
        - {name: ETCD_COMPACT_NEAR_QUOTA, value: {{ .Values.compactNearQuota | quote }}}
        {{- end }}
        {{- if .Values.archive.allowPlaintext }}
        - {name: ETCD_ALLOW_PLAINTEXT_BACKUPS, value: "true"}
        {{- end }}
        {{- with .Values.prefixQuotas }}
        - {name: ETCD_QUOTA_PREFIX_BYTES, value: {{ join "," . | replace "$" "$$" | quote }}}
        {{- end }}
        - {name: ETCDCTL_ENDPOINTS, value: "https://$(POD_NAME).{{ $domain }}:2379"}
        {{- include "kelson.clientEnv" . | nindent 8 }}
        {{- if .Values.extraEnv }}{{ include "kelson.extraEnv" . | nindent 8 }}{{ end }}
      {{- with .Values.archive.existingSecret }}
      envFrom:
        - secretRef: {name: {{ quote . }}}
      {{- end }}
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      ports:
        - {name: client, containerPort: 2379}
        - {name: peer, containerPort: 2380}
        - {name: metrics, containerPort: 2381}
      # Not /readyz: a member that replaces a lost one may need longer than this to catch up.
      startupProbe:
        httpGet: {path: /livez, port: metrics}
        periodSeconds: 2
        failureThreshold: 300
      readinessProbe:
        httpGet: {path: /readyz, port: metrics}
        periodSeconds: 5
        timeoutSeconds: 5
      livenessProbe:
        httpGet: {path: /livez, port: metrics}
        periodSeconds: 10
        timeoutSeconds: 10
        failureThreshold: 8
      volumeMounts:
        - {name: data, mountPath: /var/lib/etcd}
        - {name: tmp, mountPath: /tmp}
        {{- range $directory, $_ := $secrets }}
        - {name: {{ $directory }}, mountPath: /etc/kelson/{{ $directory }}, readOnly: true}
        {{- end }}
        {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 8 }}{{ end }}
  volumes:
    - {name: tmp, emptyDir: {}}
    {{- range $directory, $secret := $secrets }}
    - name: {{ $directory }}
      secret: {secretName: {{ quote $secret }}, defaultMode: 0440}
    {{- end }}
    {{- with .Values.extraVolumes }}{{ toYaml . | nindent 4 }}{{ end }}
{{- end }}

{{/* A digest of the members' pod template. An upgrade that changes it replaces every pod. */}}
{{- define "kelson.digest" -}}
{{ include "kelson.member" . | fromYaml | toJson | sha256sum | trunc 16 }}
{{- end }}

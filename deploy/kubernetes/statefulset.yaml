# Generated from deploy/helm by .ci/check-deploy --write. It needs cert-manager and the namespace kelson; see docs/helm.md.
---
# Source: kelson/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: kelson
  namespace: "kelson"
  labels:
    app.kubernetes.io/name: kelson
    app.kubernetes.io/instance: "kelson"
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: kelson
      app.kubernetes.io/instance: "kelson"
      app.kubernetes.io/component: member
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 2380}]
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: kelson
              app.kubernetes.io/instance: "kelson"
              app.kubernetes.io/component: member
    - ports: [{port: 2379}]
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: kelson
              app.kubernetes.io/instance: "kelson"
        - podSelector: {}
    - ports: [{port: 2381}]
      from:
        # The hook asks the readiness probes.
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: kelson
              app.kubernetes.io/instance: "kelson"
              app.kubernetes.io/component: shrink
        - podSelector: {}
---
# Source: kelson/templates/statefulset.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kelson
  namespace: "kelson"
  labels:
    app.kubernetes.io/name: kelson
    app.kubernetes.io/instance: "kelson"
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: kelson
      app.kubernetes.io/instance: "kelson"
      app.kubernetes.io/component: member
      statefulset: kelson
---
# Source: kelson/templates/account.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: kelson
  namespace: "kelson"
  labels:
    app.kubernetes.io/name: kelson
    app.kubernetes.io/instance: "kelson"
    app.kubernetes.io/managed-by: Helm
  annotations: {"argocd.argoproj.io/sync-wave":"-2","meta.helm.sh/release-name":"kelson","meta.helm.sh/release-namespace":"kelson"}
automountServiceAccountToken: false
---
# Source: kelson/templates/shrink.yaml
# Tells the next upgrade's hook whether it lowers the size, and whether it replaces the pods.
apiVersion: v1
kind: ConfigMap
metadata:
  name: kelson-deployed
  namespace: "kelson"
  labels:
    app.kubernetes.io/name: kelson
    app.kubernetes.io/instance: "kelson"
data:
  peerUrls: "https://kelson-0.kelson-members.kelson.svc.cluster.local:2380,https://kelson-1.kelson-members.kelson.svc.cluster.local:2380,https://kelson-2.kelson-members.kelson.svc.cluster.local:2380"
  template: "b4b7ec7afbbcf7fc"
---
# Source: kelson/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: kelson
  namespace: "kelson"
  labels:
    app.kubernetes.io/name: kelson
    app.kubernetes.io/instance: "kelson"
spec:
  selector:
    app.kubernetes.io/name: kelson
    app.kubernetes.io/instance: "kelson"
    app.kubernetes.io/component: member
    statefulset: kelson
  ports:
    - {name: client, port: 2379}
---
# Source: kelson/templates/services.yaml
apiVersion: v1
kind: Service
metadata:
  name: kelson-members
  namespace: "kelson"
  labels:
    app.kubernetes.io/name: kelson
    app.kubernetes.io/instance: "kelson"
    app.kubernetes.io/component: member
spec:
  clusterIP: None
  # Members must find each other before they are ready, or none ever is.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: kelson
    app.kubernetes.io/instance: "kelson"
    app.kubernetes.io/component: member
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
    - {name: metrics, port: 2381}
---
# Source: kelson/templates/statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kelson
  namespace: "kelson"
  labels:
    app.kubernetes.io/name: kelson
    app.kubernetes.io/instance: "kelson"
  annotations: {kelson/template: "b4b7ec7afbbcf7fc"}
spec:
  serviceName: kelson-members
  replicas: 3
  # All at once: no member is ready without the others.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: kelson
      app.kubernetes.io/instance: "kelson"
      app.kubernetes.io/component: member
      statefulset: kelson
  template:
    metadata:
      labels:
        app.kubernetes.io/component: member
        app.kubernetes.io/instance: kelson
        app.kubernetes.io/name: kelson
        statefulset: kelson
    spec:
      serviceAccountName: kelson
      automountServiceAccountToken: false
      # A Service called etcd would otherwise set ETCD_* variables.
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      terminationGracePeriodSeconds: 60
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector: {"matchLabels":{"app.kubernetes.io/component":"member","app.kubernetes.io/instance":"kelson","app.kubernetes.io/name":"kelson","statefulset":"kelson"}}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector: {"matchLabels":{"app.kubernetes.io/component":"member","app.kubernetes.io/instance":"kelson","app.kubernetes.io/name":"kelson","statefulset":"kelson"}}
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector: {"matchLabels":{"app.kubernetes.io/component":"member","app.kubernetes.io/instance":"kelson","app.kubernetes.io/name":"kelson","statefulset":"kelson"}}
      containers:
        - name: kelson
          image: "kelson:3.7.1-kelson.0.12.0"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          args:
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/etcd/data
            - --listen-client-urls=https://0.0.0.0:2379
            - --advertise-client-urls=https://$(POD_NAME).kelson-members.kelson.svc.cluster.local:2379
            - --listen-peer-urls=https://0.0.0.0:2380
            - --initial-advertise-peer-urls=https://$(POD_NAME).kelson-members.kelson.svc.cluster.local:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            # The initial members, which every later pod queries.
            - --initial-cluster=kelson-0=https://kelson-0.kelson-members.kelson.svc.cluster.local:2380,kelson-1=https://kelson-1.kelson-members.kelson.svc.cluster.local:2380,kelson-2=https://kelson-2.kelson-members.kelson.svc.cluster.local:2380
            - --self-heal
            - --self-add
            - --self-add-instance=$(POD_UID)
            # Every other pod that there can be, so that scaling does not change the list.
            - --self-add-seeds=https://kelson-3.kelson-members.kelson.svc.cluster.local:2380,https://kelson-4.kelson-members.kelson.svc.cluster.local:2380,https://kelson-5.kelson-members.kelson.svc.cluster.local:2380,https://kelson-6.kelson-members.kelson.svc.cluster.local:2380,https://kelson-7.kelson-members.kelson.svc.cluster.local:2380,https://kelson-8.kelson-members.kelson.svc.cluster.local:2380
            - --peer-cert-file=/etc/kelson/peer/tls.crt
            - --peer-key-file=/etc/kelson/peer/tls.key
            - --peer-trusted-ca-file=/etc/kelson/peer/ca.crt
            - --peer-client-cert-auth
            # A peer proves itself by the wildcard in its certificate. A pod's address says nothing, and reaches DNS late.
            - --peer-cert-allowed-hostname=peer.kelson-members.kelson.svc.cluster.local
            - --peer-skip-client-san-verification
            - --cert-file=/etc/kelson/server/tls.crt
            - --key-file=/etc/kelson/server/tls.key
            - --trusted-ca-file=/etc/kelson/server/ca.crt
            - --client-cert-auth
            - "--auto-compaction-retention=1h"
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: POD_UID
              valueFrom:
                fieldRef: {fieldPath: metadata.uid}
            # Unlike a flag, a variable does not fail an image that is older than the chart.
            - {name: ETCD_SELF_ADD_REJOIN_DELAY, value: "5m"}
            - {name: ETCD_COMPACT_NEAR_QUOTA, value: "true"}
            - {name: ETCDCTL_ENDPOINTS, value: "https://$(POD_NAME).kelson-members.kelson.svc.cluster.local:2379"}
            - {name: ETCDCTL_CACERT, value: /etc/kelson/client/ca.crt}
            - {name: ETCDCTL_CERT, value: /etc/kelson/client/tls.crt}
            - {name: ETCDCTL_KEY, value: /etc/kelson/client/tls.key}
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 500m
              memory: 1Gi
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
            - {name: client, mountPath: /etc/kelson/client, readOnly: true}
            - {name: peer, mountPath: /etc/kelson/peer, readOnly: true}
            - {name: server, mountPath: /etc/kelson/server, readOnly: true}
      volumes:
        - {name: tmp, emptyDir: {}}
        - name: client
          secret: {secretName: "kelson-client-tls", defaultMode: 0440}
        - name: peer
          secret: {secretName: "kelson-peer-tls", defaultMode: 0440}
        - name: server
          secret: {secretName: "kelson-server-tls", defaultMode: 0440}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: "10Gi"}
---
# Source: kelson/templates/certificates.yaml
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: kelson-peer-ca
  namespace: "kelson"
  labels:
    app.kubernetes.io/name: kelson
    app.kubernetes.io/instance: "kelson"
spec:
  isCA: true
  commonName: kelson-peer-ca
  secretName: kelson-peer-ca
  duration: 87600h
  # With the same key, a renewed CA still vouches for the certificates in use.
  privateKey: {algorithm: ECDSA, rotationPolicy: Never}
  issuerRef: {name: kelson}
---
# Source: kelson/templates/certificates.yaml
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: kelson-client-ca
  namespace: "kelson"
  labels:
    app.kubernetes.io/name: kelson
    app.kubernetes.io/instance: "kelson"
spec:
  isCA: true
  commonName: kelson-client-ca
  secretName: kelson-client-ca
  duration: 87600h
  # With the same key, a renewed CA still vouches for the certificates in use.
  privateKey: {algorithm: ECDSA, rotationPolicy: Never}
  issuerRef: {name: kelson}
---
# Source: kelson/templates/certificates.yaml
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: kelson-client-tls
  namespace: "kelson"
  labels:
    app.kubernetes.io/name: kelson
    app.kubernetes.io/instance: "kelson"
spec:
  secretName: kelson-client-tls
  commonName: root
  usages: [digital signature, client auth]
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
  issuerRef: {"name":"kelson-client-ca"}
---
# Source: kelson/templates/certificates.yaml
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: kelson-peer-tls
  namespace: "kelson"
  labels:
    app.kubernetes.io/name: kelson
    app.kubernetes.io/instance: "kelson"
spec:
  secretName: kelson-peer-tls
  commonName: peer
  dnsNames: ["*.kelson-members.kelson.svc.cluster.local"]
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
  issuerRef: {"name":"kelson-peer-ca"}
---
# Source: kelson/templates/certificates.yaml
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: kelson-server-tls
  namespace: "kelson"
  labels:
    app.kubernetes.io/name: kelson
    app.kubernetes.io/instance: "kelson"
spec:
  secretName: kelson-server-tls
  commonName: server
  dnsNames: ["*.kelson-members.kelson.svc.cluster.local","kelson","kelson.kelson","kelson.kelson.svc","kelson.kelson.svc.cluster.local","localhost"]
  ipAddresses: ["127.0.0.1"]
  usages: [digital signature, server auth]
  privateKey: {algorithm: ECDSA, rotationPolicy: Always}
  issuerRef: {"name":"kelson-client-ca"}
---
# Source: kelson/templates/certificates.yaml
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: kelson
  namespace: "kelson"
  labels:
    app.kubernetes.io/name: kelson
    app.kubernetes.io/instance: "kelson"
spec:
  selfSigned: {}
---
# Source: kelson/templates/certificates.yaml
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: kelson-peer-ca
  namespace: "kelson"
  labels:
    app.kubernetes.io/name: kelson
    app.kubernetes.io/instance: "kelson"
spec:
  ca: {secretName: kelson-peer-ca}
---
# Source: kelson/templates/certificates.yaml
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  name: kelson-client-ca
  namespace: "kelson"
  labels:
    app.kubernetes.io/name: kelson
    app.kubernetes.io/instance: "kelson"
spec:
  ca: {secretName: kelson-client-ca}

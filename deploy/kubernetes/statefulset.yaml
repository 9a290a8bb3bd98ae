# Three members for applications inside a cluster, in the clear. kubectl apply -f statefulset.yaml, then reach them at
# kelson:2379. Members find each other by the names that the headless service gives their pods. A pod that loses its
# volume replaces its member by itself (--self-heal); see docs/membership.md.
apiVersion: v1
kind: Service
metadata:
  name: kelson
spec:
  selector: {app: kelson}
  ports:
    - {name: client, port: 2379}
---
apiVersion: v1
kind: Service
metadata:
  name: kelson-members
spec:
  clusterIP: None
  # Members must find each other before they are ready, or none ever is.
  publishNotReadyAddresses: true
  selector: {app: kelson}
  ports:
    - {name: client, port: 2379}
    - {name: peer, port: 2380}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kelson
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: kelson}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kelson
spec:
  serviceName: kelson-members
  replicas: 3
  # All at once: the first start needs a majority.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: kelson}
  template:
    metadata:
      labels: {app: kelson}
    spec:
      terminationGracePeriodSeconds: 60
      # Two members on one node would fail together. A cluster of fewer than three nodes must remove this rule.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: kelson}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: {app: kelson}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
      containers:
        - name: kelson
          # Prefix the registry that you pushed the image to.
          image: kelson:3.7.1-kelson.0.3.0
          args:
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/kelson/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --advertise-client-urls=http://$(POD_NAME).kelson-members:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --initial-advertise-peer-urls=http://$(POD_NAME).kelson-members:2380
            - --initial-cluster=kelson-0=http://kelson-0.kelson-members:2380,kelson-1=http://kelson-1.kelson-members:2380,kelson-2=http://kelson-2.kelson-members:2380
            - --self-heal
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --auto-compaction-retention=1h
          # For about a million keys; see docs/operations.md. A CPU limit would delay heartbeats.
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 2Gi}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # Not /readyz: a member that replaces a lost one may need longer than this to catch up.
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 5
            failureThreshold: 60
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            failureThreshold: 8
          volumeMounts:
            - {name: data, mountPath: /var/lib/kelson}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}

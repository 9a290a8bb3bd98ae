# What kubeadm writes to /etc/kubernetes/manifests/etcd.yaml, with Kelson's image and --compact-near-quota. Replace
# NODE-NAME and NODE-IP; on a control plane that has this file already, change only those two lines. Kelson converts etcd's data; read
# docs/migration.md first, and docs/kubernetes.md for the settings that keep this image through `kubeadm upgrade`.
apiVersion: v1
kind: Pod
metadata:
  annotations:
    kubeadm.kubernetes.io/etcd.advertise-client-urls: https://NODE-IP:2379
  labels:
    component: etcd
    tier: control-plane
  name: etcd
  namespace: kube-system
spec:
  containers:
    - name: etcd
      image: kelson:3.7.1-kelson.0.12.0
      command:
        - etcd
        - --advertise-client-urls=https://NODE-IP:2379
        - --cert-file=/etc/kubernetes/pki/etcd/server.crt
        - --client-cert-auth=true
        - --compact-near-quota=true
        - --data-dir=/var/lib/etcd
        - --feature-gates=InitialCorruptCheck=true
        - --initial-advertise-peer-urls=https://NODE-IP:2380
        - --initial-cluster=NODE-NAME=https://NODE-IP:2380
        - --key-file=/etc/kubernetes/pki/etcd/server.key
        - --listen-client-urls=https://127.0.0.1:2379,https://NODE-IP:2379
        - --listen-metrics-urls=http://127.0.0.1:2381
        - --listen-peer-urls=https://NODE-IP:2380
        - --name=NODE-NAME
        - --peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt
        - --peer-client-cert-auth=true
        - --peer-key-file=/etc/kubernetes/pki/etcd/peer.key
        - --peer-trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
        - --snapshot-count=10000
        - --trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt
        - --watch-progress-notify-interval=5s
      resources:
        requests:
          cpu: 100m
          memory: 100Mi
      startupProbe:
        httpGet: {host: 127.0.0.1, path: /readyz, port: 2381, scheme: HTTP}
        initialDelaySeconds: 10
        periodSeconds: 10
        timeoutSeconds: 15
        failureThreshold: 24
      readinessProbe:
        httpGet: {host: 127.0.0.1, path: /readyz, port: 2381, scheme: HTTP}
        periodSeconds: 1
        timeoutSeconds: 15
        failureThreshold: 3
      livenessProbe:
        httpGet: {host: 127.0.0.1, path: /livez, port: 2381, scheme: HTTP}
        initialDelaySeconds: 10
        periodSeconds: 10
        timeoutSeconds: 15
        failureThreshold: 8
      volumeMounts:
        - {mountPath: /var/lib/etcd, name: etcd-data}
        - {mountPath: /etc/kubernetes/pki/etcd, name: etcd-certs}
  hostNetwork: true
  priority: 2000001000
  priorityClassName: system-node-critical
  securityContext:
    seccompProfile: {type: RuntimeDefault}
  volumes:
    - name: etcd-certs
      hostPath: {path: /etc/kubernetes/pki/etcd, type: DirectoryOrCreate}
    - name: etcd-data
      hostPath: {path: /var/lib/etcd, type: DirectoryOrCreate}

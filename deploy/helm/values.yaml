# docs/helm.md has the procedures that use these values.

# The number of members, from 1 to 9. Run 3 or 5. Change it with `helm upgrade`, not with `kubectl scale`.
replicaCount: 3
# How long an upgrade waits until its rolling update and its removals are safe. Its hook is ended after twice this time, so keep
# that below Helm's --timeout and below rejoinDelay.
shrinkTimeout: 2m
# How long a pod whose member was removed waits to be stopped, before it joins again. 0s: until it is deleted.
rejoinDelay: 5m

# The prefix of every object's name, in place of RELEASE-kelson. It names the volumes, so it cannot change later.
fullnameOverride: ""

image:
  # Prefix the registry that has the image.
  repository: kelson
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The DNS domain of the Kubernetes cluster. It is part of the peer URLs, so it cannot change once the cluster has formed.
clusterDomain: cluster.local

# To start a new, empty cluster although the archive has the data of an earlier one: a text that this release has not used before.
# It has no effect on volumes that have data.
clusterToken: ""

tls:
  # Where the certificates come from: chart, certManager or existing. `chart` keeps its certificates by reading them from the
  # cluster, which `helm template` and Argo CD cannot do; use one of the others there.
  #
  # chart: The certificates are valid for 10 years. To reissue one, delete its Secret and upgrade. The Secret kelson-client-ca
  #   has the key with which you can issue certificates for other clients.
  # certManager: cert-manager issues and renews them. With issuerRef, the members accept every certificate of that issuer as a
  #   client, and also as a peer if it has the name *.kelson-members.NAMESPACE.svc.cluster.local.
  # existing: The peer and server certificates need that wildcard name, and the server certificate also the names that clients
  #   use. With auth, the client certificate must belong to a user with the root role.
  #
  # To change the source of a running cluster, first switch to `existing` with Secrets that trust both the old and the new CAs.
  source: chart
  # Whether clients need a certificate. Peers always do. With auth and without client certificates, auth.existingSecret
  # must always hold root's current password, without a line break, because the hooks and `kelson` in a pod log in with it.
  clientCertAuth: true
  # Further DNS names for the server certificate.
  extraDnsNames: []
  certManager:
    # The name, kind and group of an issuer that provides ca.crt. Empty: the chart creates one CA for peers and one for clients.
    issuerRef: {}
  # Secrets with tls.crt, tls.key and ca.crt.
  existing:
    peerSecret: ""
    serverSecret: ""
    clientSecret: ""

auth:
  # Enables users and roles before the first client is served.
  enabled: false
  # A Secret whose key `password` is root's first password.
  existingSecret: ""

encryption:
  # A Secret whose key `keys` is the file for --encryption-key-file. Empty: no encryption at rest.
  existingSecret: ""

archive:
  # s3://bucket/path, az://container/path, gs://bucket/path, or file:///path on one of extraVolumes. Empty: no continuous backup.
  # A restore from the archive needs room on its node for three times the database, plus 64Mi.
  url: ""
  retention: 7d
  # Public age keys that encrypt the archive.
  recipients: []
  # With encryption.existingSecret, new backups need recipients. This allows them without.
  allowPlaintext: false
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID, AZURE_STORAGE_ACCOUNT_KEY or
  # GOOGLE_SERVICE_ACCOUNT_KEY.
  existingSecret: ""

# After restoring snapshots of all volumes: a text that this release has not used before.
restored: ""
# With each new `restored`: the revision at which the cluster continues, above all that clients have seen.
restoredRevision: ""

restore:
  # The revision of the last restore. It selects the StatefulSet and its volumes, so keep it for good.
  revision: ""
  # The rest is only for rendering templates/restore.yaml. Give either snapshot.claimName or archive.at.
  snapshot:
    claimName: ""
    path: backup.db
  archive:
    # A time, or `latest`.
    at: ""
    # Needed if several timelines have that time.
    timeline: ""
  # A Secret whose key `identity` is the private age key.
  identitySecret: ""

persistence:
  # At least twice the quota, plus 512Mi. The default quota is 2Gi.
  size: 10Gi
  # Empty: the default class.
  storageClassName: ""

# For about a million keys; see docs/sizing.md. A CPU limit would delay heartbeats.
resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 2Gi}

# History to keep. "0" leaves compaction to a client, such as kube-apiserver.
autoCompactionRetention: 1h
# Discards the oldest history when the database nears its quota, even if the retention would keep it.
# With false, a runaway Kubernetes controller is not contained either.
compactNearQuota: true
# Limits on the live data below prefixes, such as "/tenants/*/=536870912".
prefixQuotas: []

# The Service for clients. For those outside Kubernetes, also set tls.extraDnsNames and networkPolicy.clients.
service:
  # ClusterIP, NodePort or LoadBalancer. Empty: ClusterIP.
  type: ""
  annotations: {}

networkPolicy:
  enabled: true
  # Who may reach the client port and the metrics port, as lists of NetworkPolicyPeer. The default is this namespace.
  clients:
    - podSelector: {}
  metrics:
    - podSelector: {}

monitoring:
  # The first two need the Prometheus operator. Add Prometheus to networkPolicy.metrics if it runs in another namespace.
  serviceMonitor: {enabled: false, interval: 30s, labels: {}}
  rules:
    enabled: false
    labels: {}
    # The URL of the directory that holds the manual's `docs/`. With it, each alert's runbook_url is a link.
    manualUrl: ""
  # A ConfigMap for Grafana's sidecar.
  dashboard:
    enabled: false
    labels: {grafana_dashboard: "1"}

# `required` keeps members on separate nodes. A cluster with fewer nodes than members needs `preferred`.
antiAffinity: required

# OpenShift assigns the ids itself; set them to null there.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

serviceAccount:
  # For a cloud identity that may write the archive.
  annotations: {}

# For every pod: the members', the hooks' and a restore's.
nodeSelector: {}
nodeAffinity: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}

jobs:
  # For the pods of the hooks and of a restore, on top of the above. A sidecar that never exits keeps a Job from ending.
  # If you opt out of a service mesh here, the Jobs must still reach ports 2379 and 2381. A ResourceQuota needs room for one Job.
  podAnnotations: {}
  podLabels: {}
  # Of the hooks. Empty: requests of 10m and 32Mi, limits of 500m and 128Mi. A restore has the members' resources.
  resources: {}

# Further server flags, such as --quota-backend-bytes=8589934592.
extraArgs: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

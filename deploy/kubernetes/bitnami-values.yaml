# Runs Kelson's image under Bitnami's etcd chart, on the volumes that etcd has written. Pass it after your own values.
# Read docs/migration-by-hand.md#bitnamis-chart first: once the data is converted, `helm rollback` is no way back.
#
# Kelson's image lacks Bitnami's start script. So a new release with this file would have no auth. Kelson also gets no
# settings from `configuration` or from ETCD_CFG_* variables: put those in extraEnvVars, under etcd's names.
# Keep podManagementPolicy at Parallel. Scaling then needs `kelson member add` and `kelson member remove`.
#
# To roll back to etcd, restore a snapshot:
#   1. Stop the clients. Save a snapshot through `kubectl port-forward`, check it, and put it on a volume that all pods can mount.
#   2. Scale the StatefulSet to 0, and delete its PersistentVolumeClaims.
#   3. Run `helm upgrade --no-hooks` with your previous values and the chart's startFromSnapshot values. Before chart 11, add
#      initialClusterState=new.
#   4. Once etcd is healthy, turn startFromSnapshot off.
#
# If you build Kelson into Bitnami's own image instead, unset ETCD_DISASTER_RECOVERY during the migration, or the start script
# restores a snapshot over the stopped cluster.
#
# Kelson's tests run containers modeled on chart 12.0.20, and not Bitnami's own chart, image or scripts.

image:
  # Set this to the registry that you have pushed the image to.
  registry: ""
  repository: kelson
  tag: 3.7.1-kelson.0.12.0
  # A digest of etcd's image would override the tag.
  digest: ""
global:
  security:
    # The chart refuses other images than Bitnami's without this.
    allowInsecureImages: true

command: [kelson]
# A pod with an empty volume replaces its former member, as it did with the start script. See
# docs/by-hand.md#self-healing for the risks. The second flag keeps a majority of such pods from bootstrapping an empty cluster while
# the others are down. These are flags because a list of extraEnvVars here would replace yours.
args: [--self-heal, --strict-bootstrap]

updateStrategy:
  type: RollingUpdate
  # Without a partition, a pod that you delete during the rollout can come back with etcd's image.
  rollingUpdate: {partition: 0}

# The chart's probes can run a script, and the image has no shell. The kubelet has no client certificate, so also set
# metrics.useSeparateEndpoint if clients need one.
customReadinessProbe:
  httpGet: &probe
    path: /readyz
    port: '{{ ternary "metrics" "client" (not (empty .Values.metrics.useSeparateEndpoint)) }}'
    scheme: '{{ ternary "HTTPS" "HTTP" (and .Values.auth.client.secureTransport (not .Values.metrics.useSeparateEndpoint)) }}'
  # The Service has no endpoints until this passes, so the period adds to the outage.
  periodSeconds: 2
  timeoutSeconds: 5
customLivenessProbe:
  httpGet:
    <<: *probe
    # It also passes while a member waits for the others or converts its data.
    path: /livez
  periodSeconds: 10
  timeoutSeconds: 10
  failureThreshold: 8
startupProbe:
  enabled: false

# These Jobs need a shell and etcdctl. The first would fail every `helm upgrade`. Schedule backups as in docs/backup.md.
preUpgradeJob:
  enabled: false
disasterRecovery:
  enabled: false
defrag:
  enabled: false

# Before chart 11, a preStop hook removes the member of a pod that stops. Set this on etcd first, and let it roll out.
removeMemberOnContainerTermination: false

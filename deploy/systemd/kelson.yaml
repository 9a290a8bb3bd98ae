# The configuration of kelson.service, in etcd's format. The keys are the flags of kelson(1).
# As it is, this runs one member that only this machine can reach.

# The default is the machine id.
#name: a

# For any other directory, add it to ReadWritePaths= with `systemctl edit kelson`.
data-dir: /var/lib/kelson

listen-client-urls: http://localhost:2379
advertise-client-urls: http://localhost:2379
listen-peer-urls: http://localhost:2380
initial-advertise-peer-urls: http://localhost:2380

# For a cluster, put this machine's address in the URLs above, and list all members before the first start.
#initial-cluster: a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380

# The first start needs all of those members, so that members that have lost their data never bootstrap an empty cluster.
strict-bootstrap: true

# History grows until it is compacted. Leave this off for Kubernetes, which compacts by itself.
#auto-compaction-retention: 1h

# Discards the oldest history when the database nears its quota, so that history never makes the cluster read-only.
compact-near-quota: true

# Three members on one machine, without TLS. Clients on the host use 127.0.0.1:12379, :22379 and :32379.
#
#   docker compose -f deploy/docker/compose.yaml up --detach
#
# Load or build the image first; see docs/install.md. `down --volumes` deletes the data.
name: kelson

x-member: &member
  image: kelson:3.7.1-kelson.0.12.0
  pull_policy: never
  user: "65532:65532"
  restart: unless-stopped
  stop_grace_period: 60s
  # A member is healthy while it reaches a quorum.
  healthcheck:
    test: [CMD, kelson, endpoint, health, --command-timeout=5s]
    interval: 10s
    timeout: 10s
    start_period: 5m
  environment:
    ETCD_DATA_DIR: /var/lib/etcd/data
    ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
    ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
    ETCD_INITIAL_CLUSTER: m1=http://m1:2380,m2=http://m2:2380,m3=http://m3:2380
    # Members that have lost their volumes wait for the others, and do not bootstrap an empty cluster.
    ETCD_STRICT_BOOTSTRAP: "true"
    ETCD_AUTO_COMPACTION_RETENTION: 1h

services:
  m1:
    <<: *member
    command: --name=m1 --initial-advertise-peer-urls=http://m1:2380 --advertise-client-urls=http://127.0.0.1:12379
    ports: ["127.0.0.1:12379:2379"]
    volumes: ["m1:/var/lib/etcd"]
  m2:
    <<: *member
    command: --name=m2 --initial-advertise-peer-urls=http://m2:2380 --advertise-client-urls=http://127.0.0.1:22379
    ports: ["127.0.0.1:22379:2379"]
    volumes: ["m2:/var/lib/etcd"]
  m3:
    <<: *member
    command: --name=m3 --initial-advertise-peer-urls=http://m3:2380 --advertise-client-urls=http://127.0.0.1:32379
    ports: ["127.0.0.1:32379:2379"]
    volumes: ["m3:/var/lib/etcd"]

volumes:
  m1:
  m2:
  m3:

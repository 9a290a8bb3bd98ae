apiVersion: v2
name: kelson
description: A distributed key-value store that serves the etcd v3 API
type: application
version: 0.12.0
appVersion: 3.7.1-kelson.0.12.0
kubeVersion: ">=1.25.0-0"
keywords: [etcd, raft, key-value]

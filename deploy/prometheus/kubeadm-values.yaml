# Values for the chart kube-prometheus-stack, with which it scrapes the members that kubeadm runs. See docs/monitoring.md#with-kubeadm.
kubeEtcd:
  enabled: true
  # The stack's Service selects the static pods by their label `component: etcd`.
  service: {enabled: true, port: 2381, targetPort: 2381}
  serviceMonitor:
    enabled: true
    scheme: http
    # By this name, the rules recognize a cluster that was never scraped, or has been down for more than a day.
    relabelings:
      - {action: replace, targetLabel: job, replacement: etcd/kube-system/kelson}
# Kelson's rules replace etcd's. With both, an incident alerts twice.
defaultRules:
  rules: {etcd: false}

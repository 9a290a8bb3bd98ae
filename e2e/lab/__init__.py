"""What the scenarios share: hosts, members, certificates, Kubernetes, clients and polling."""

# yaml-language-server: $schema=https://raw.githubusercontent.com/planetmesh/planetmesh/main/docs/schemas/inventory.json
# One Kubernetes cluster across the two sites of examples/two-sites. docs/reference/kubeinit-inventory.md has every key.
# The mesh is up, and hosts accept SSH, as root unless ssh: says otherwise.
# Nodes have containerd, kubeadm, kubelet and kubectl installed.
#
#   kubeinit check -f cluster.yaml
#   kubeinit plan  -f cluster.yaml
#   kubeinit apply -f cluster.yaml

cluster:
  name: acme
  version: "1.37"

sites:
  - {name: zurich, prefixes: [192.168.10.0/24], gateways: [gw-zurich]}
  - {name: lagos, prefixes: [192.168.20.0/24], gateways: [gw-lagos]}

hosts:
  - {name: gw-zurich, site: zurich, nodeIP: 192.168.10.1, roles: [gateway]}
  - {name: gw-lagos, site: lagos, nodeIP: 192.168.20.1, roles: [gateway]}
  # All control planes are in one site: etcd is sensitive to latency.
  - {name: cp1, site: zurich, nodeIP: 192.168.10.101, roles: [control-plane]}
  - {name: cp2, site: zurich, nodeIP: 192.168.10.102, roles: [control-plane]}
  - {name: cp3, site: zurich, nodeIP: 192.168.10.103, roles: [control-plane]}
  - {name: worker1, site: zurich, nodeIP: 192.168.10.111, roles: [worker]}
  - {name: worker2, site: lagos, nodeIP: 192.168.20.111, roles: [worker], ssh: {user: admin, sudo: true}}

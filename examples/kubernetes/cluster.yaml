# yaml-language-server: $schema=https://raw.githubusercontent.com/planetmesh/planetmesh/main/docs/schemas/inventory.json
# One Kubernetes cluster on three empty machines in two sites; see docs/kubernetes/tutorial.md.
# Replace the public addresses. Each nodeIP is any unused address: the host gets it inside the mesh.
#
#   kubeinit check -f cluster.yaml
#   kubeinit apply -f cluster.yaml

cluster:
  name: acme
  version: "1.37"
  source: packages
  packageRepository: https://pkgs.k8s.io
  encryptSecrets: true
  expose: [api] # answers at the public address, for kubectl; all else answers only in the mesh
  externalNames: [203.0.113.10]

sites:
  - {name: zurich, mesh: node}
  - {name: lagos, mesh: node}

hosts:
  - {name: cp1, site: zurich, nodeIP: 10.77.0.1, roles: [control-plane], ssh: {address: 203.0.113.10}}
  - {name: worker1, site: zurich, nodeIP: 10.77.0.2, roles: [worker], ssh: {address: 203.0.113.11}}
  - {name: worker2, site: lagos, nodeIP: 10.77.0.3, roles: [worker], ssh: {address: 198.51.100.9, user: ubuntu, sudo: true}}

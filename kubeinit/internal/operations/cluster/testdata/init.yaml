# yaml-language-server: $schema=https://raw.githubusercontent.com/planetmesh/planetmesh/main/docs/schemas/inventory.json
# Written by kubeinit init. Names, sites and addresses are easy to change only before the first kubeinit apply.
cluster:
  name: "planet"
  version: "1.37"
  source: packages
  packageRepository: https://pkgs.k8s.io
  encryptSecrets: true
  networkPolicy: true # without this key, the API refuses NetworkPolicies
  backup: {recipients: [KEY]} # each control plane saves a backup every day
  podSupernet: 10.64.0.0/14 # no host, not even a later one, may have a network in this range
  # The API (TCP 6443) answers at externalNames, for kubectl. With [], Kubernetes answers only in the mesh.
  expose: [api]
  externalNames: ["203.0.113.10"]

# Hosts share a site if the RTT between them is low. Each host joins the mesh itself, and needs UDP port 17946.
sites:
  - {name: site1, mesh: node}
  - {name: site2, mesh: node}
  - {name: site3, mesh: node}

# nodeIP is the address that a host gets in the mesh. Three control planes in one site give high availability.
hosts:
  - {name: server1, site: site1, nodeIP: 10.77.0.1, roles: [control-plane], ssh: {address: "203.0.113.10"}}
  - {name: server2, site: site2, nodeIP: 10.77.0.2, roles: [worker], ssh: {address: "198.51.100.9", user: "ubuntu", sudo: true}}
  - {name: server3, site: site1, nodeIP: 10.77.0.3, roles: [worker], ssh: {address: "203.0.113.11", port: 2222}}
  - {name: server4, site: site3, nodeIP: 10.77.0.4, roles: [worker], ssh: {address: "home.example.org"}}
  - {name: server5, site: site2, nodeIP: 10.77.0.5, roles: [worker], ssh: {address: "198.51.100.10"}}

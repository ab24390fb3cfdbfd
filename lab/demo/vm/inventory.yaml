# The control plane of the tutorial, without the settings that the laboratory's containers need.
cluster:
  name: planet
  version: "1.34" # the laboratory puts in the version that it runs
  source: packages
  packageRepository: https://pkgs.k8s.io

sites:
  - {name: zurich, mesh: node}

hosts:
  - {name: vm01, site: zurich, nodeIP: 10.77.0.1, roles: [control-plane, worker], ssh: {address: 192.168.10.110, user: debian, sudo: true}}

# The second profile of the laboratory. node02 is lent, and vm01 joins later.
cluster:
  name: planet
  backup: {recipients: [RECIPIENT], every: 6h, keep: 2}
  allowCgroupV1: true     # the laboratory's machines
  containerd:
    extraToml: |          # the laboratory's machines may not set negative values
      [plugins."io.containerd.cri.v1.runtime"]
      restrict_oom_score_adj = true
  kubeProxy: {conntrackMaxPerCore: 0, conntrackMin: 0}  # the size of the table belongs to the laboratory's machine
  etcd: {quota: 32Mi}     # small, so that a test can fill the database

sites:
  - {name: site10, prefixes: [192.168.10.0/24], gateways: [gw10]}
  - {name: site20, prefixes: [192.168.20.0/24], gateways: [gw20a, gw20b], nextHop: 192.168.20.4}

hosts:
  - {name: gw10, site: site10, nodeIP: 192.168.10.1, roles: [gateway]}
  - {name: gw20a, site: site20, nodeIP: 192.168.20.2, roles: [gateway]}
  - {name: gw20b, site: site20, nodeIP: 192.168.20.3, roles: [gateway]}
  - {name: master01, site: site10, nodeIP: 192.168.10.101, roles: [control-plane]}
  - {name: master02, site: site10, nodeIP: 192.168.10.102, roles: [control-plane]}
  - {name: master03, site: site10, nodeIP: 192.168.10.103, roles: [control-plane]}
  - {name: node01, site: site20, nodeIP: 192.168.20.101, roles: [worker]}

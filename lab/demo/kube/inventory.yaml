# The reference deployment: seven servers in three LANs, and a load balancer.
cluster:
  name: planet
  version: "1.34"
  endpoint: proxy
  allowCgroupV1: true     # the laboratory's machines
  containerd:
    mode: managed
    extraToml: |          # the laboratory's machines may not set negative values
      [plugins."io.containerd.grpc.v1.cri"]
      restrict_oom_score_adj = true
  kubeProxy:              # the size of the table belongs to the laboratory's machine
    conntrackMaxPerCore: 0
    conntrackMin: 0

sites:
  - {name: site10, prefixes: [192.168.10.0/24], gateways: [gw10]}
  - {name: site20, prefixes: [192.168.20.0/24], gateways: [gw20]}
  - {name: site30, prefixes: [192.168.30.0/24], gateways: [gw30]}

hosts:
  - {name: gw10, site: site10, nodeIP: 192.168.10.1, roles: [gateway]}
  - {name: gw20, site: site20, nodeIP: 192.168.20.1, roles: [gateway]}
  - {name: gw30, site: site30, nodeIP: 192.168.30.1, roles: [gateway]}
  - {name: lb, site: site10, nodeIP: 192.168.10.253, roles: [loadbalancer]}
  - {name: master01, site: site10, nodeIP: 192.168.10.101, roles: [control-plane]}
  - {name: master02, site: site10, nodeIP: 192.168.10.102, roles: [control-plane]}
  - {name: master03, site: site10, nodeIP: 192.168.10.103, roles: [control-plane]}
  - {name: node01, site: site20, nodeIP: 192.168.20.101, roles: [worker]}
  - {name: node02, site: site20, nodeIP: 192.168.20.102, roles: [worker]}
  - {name: node03, site: site30, nodeIP: 192.168.30.101, roles: [worker]}
  - {name: node04, site: site30, nodeIP: 192.168.30.102, roles: [worker]}

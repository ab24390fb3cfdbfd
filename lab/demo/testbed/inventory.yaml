# Three sites on three continents. A fourth server, node04 in São Paulo, joins by invitation.
cluster:
  name: planet
  version: "1.34"
  testbed: true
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
  - {name: site10, prefixes: [192.168.10.0/24], gateways: [gw10], continent: europe, country: CH, latitude: 47.37, longitude: 8.54,
     tenantPrefixes: [192.168.10.250/32]}   # a file server that tenants may use
  - {name: site20, prefixes: [192.168.20.0/24], gateways: [gw20], continent: asia, country: JP, latitude: 35.01, longitude: 135.77}
  - {name: site30, prefixes: [192.168.30.0/24], gateways: [gw30], continent: south-america, country: BR, latitude: -23.55, longitude: -46.63}

hosts:
  - {name: gw10, site: site10, nodeIP: 192.168.10.1, roles: [gateway]}
  - {name: gw20, site: site20, nodeIP: 192.168.20.1, roles: [gateway]}
  - {name: gw30, site: site30, nodeIP: 192.168.30.1, roles: [gateway]}
  - {name: master01, site: site10, nodeIP: 192.168.10.101, roles: [control-plane]}
  - {name: node01, site: site20, nodeIP: 192.168.20.101, roles: [worker]}
  - {name: node03, site: site30, nodeIP: 192.168.30.101, roles: [worker]}

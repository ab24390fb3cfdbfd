# One node in each of three sites. The router of site 30 has an OpenVPN tunnel and no meshd.
cluster:
  name: planet
  allowCgroupV1: true     # the laboratory's machines
  containerd:
    extraToml: |          # the laboratory's machines may not set negative values
      [plugins."io.containerd.cri.v1.runtime"]
      restrict_oom_score_adj = true
  kubeProxy: {conntrackMaxPerCore: 0, conntrackMin: 0}  # the size of the table belongs to the laboratory's machine
  # The garbage collector's tests start pods for half of the capacity, and do not wait until the pods have stopped. All
  # nodes share the CPUs of one machine, so a capacity of 110 can delay the next test's pods by more than four minutes.
  kubelet: {maxPods: 50}

sites:
  - {name: site10, prefixes: [192.168.10.0/24], gateways: [gw10]}
  - {name: site20, prefixes: [192.168.20.0/24], gateways: [gw20]}
  - {name: site30, prefixes: [192.168.30.0/24], mesh: openvpn, via: gw10, router: {address: 192.168.30.1, interface: vtun10}}

hosts:
  - {name: gw10, site: site10, nodeIP: 192.168.10.1, roles: [gateway]}
  - {name: gw20, site: site20, nodeIP: 192.168.20.1, roles: [gateway]}
  - {name: master01, site: site10, nodeIP: 192.168.10.101, roles: [control-plane]}
  - {name: node01, site: site20, nodeIP: 192.168.20.101, roles: [worker]}
  - {name: node03, site: site30, nodeIP: 192.168.30.101, roles: [worker]}

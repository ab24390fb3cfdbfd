cluster:
  name: Planet
  version: "1.33"
  endpoint: haproxy
  podSupernet: 192.168.0.0/16
  etcd: {heartbeat: 500ms, election: 1s}
  cni: manifest
sites:
  - name: a
    prefixes: [192.168.10.0/24]
    gateways: [gw10, ghost]
  - name: b
    prefixes: [10.96.4.0/24]
    mesh: none
hosts:
  - {name: gw10, site: a, nodeIP: 192.168.10.1, roles: [router]}
  - {name: m1, site: a, nodeIP: 192.168.10.101, roles: [control-plane]}
  - {name: m1, site: b, nodeIP: 192.168.10.101, roles: [control-plane]}
  - {name: n1, site: c, nodeIP: 10.96.4.5, role: worker, ssh: {jump: ghost}}
  - {name: n2, site: b, nodeIP: 10.96.4.5, roles: [worker], taints: [gpu]}

cluster: {name: planet, version: "1.37.2", source: bundle, bundle: cluster.bundle, endpoint: haproxy}
sites:
  - {name: oslo, prefixes: [192.168.10.0/24], mesh: none}
hosts:
  - {name: balancer, site: oslo, nodeIP: 192.168.10.253, roles: [loadbalancer]}
  - {name: plane, site: oslo, nodeIP: 192.168.10.101, roles: [control-plane]}
  - {name: worker, site: oslo, nodeIP: 192.168.10.102, roles: [worker]}

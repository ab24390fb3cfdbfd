cluster: {name: planet, version: "1.37.2", source: apt}
sites:
  - {name: oslo, prefixes: [192.168.10.0/24], gateways: [gateway]}
hosts:
  - {name: gateway, site: oslo, nodeIP: 192.168.10.1, roles: [gateway]}
  - {name: plane, site: oslo, nodeIP: 192.168.10.101, roles: [control-plane, worker]}

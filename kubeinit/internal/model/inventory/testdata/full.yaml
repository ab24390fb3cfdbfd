cluster:
  name: lab
  version: 1.34.4
  endpoint: haproxy
  externalNames:
    - "*.example.org"
    - 203.0.113.7
    - 2001:db8::1
  podSupernet: 10.64.0.0/12
  serviceSubnet: 10.32.0.0/20
  dnsDomain: lab.example
  source: bundle
  bundle: bundle.tar
  imageRepository: registry.example.org:5000/k8s
  containerd:
    extraToml: |
      [debug]
      level = "info"
  cni: {manifest: /etc/cilium.yaml}
  etcd:
    heartbeat: 120ms
    election: 1.2s
    acceptSlow: true
  allowCgroupV1: true
  kubeProxy:
    mode: iptables
    conntrackMaxPerCore: 0
    conntrackMin: 1024
  workerLatency: medium
sites:
  - name: a
    region: eu
    zone: eu-1
    prefixes: [192.168.10.0/24, "2001:db8:10::/64"]
    podBlock: 10.64.0.0/20
    gateways:
      - gw
  - name: b
    prefixes: [192.168.20.0/24]
    mesh: openvpn
    via: gw
    router: {address: 192.168.20.1, interface: vtun7}
    continent: europe
    country: CH
    latitude: 47.38
    longitude: 8.54
hosts:
  - name: gw
    site: a
    nodeIP: 192.168.10.1
    roles: [gateway, loadbalancer]
    ssh: {address: gw.example.org, port: 2222, user: admin, key: /root/key, jump: "op@[2001:db8::2]:222", sudo: true, knownHosts: known}
  - name: m1
    site: a
    nodeIP: 192.168.10.101
    roles: [control-plane, worker]
    ssh:
      key: ~/.ssh/lab
      jump: gw
    labels:
      disk: ssd
      example.org/empty:
    taints:
      - gpu=yes:NoSchedule
      - example.org/slow:NoExecute

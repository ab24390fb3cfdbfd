# The reference deployment: one load balancer, three control planes and four
# workers in three LANs, each LAN behind a gateway at its first address.
#
# Keys with a comment "default" may be left out. Paths that are not absolute
# begin in the directory of this file, those with ~/ in the home directory.

cluster:
  name: planet             # a DNS label; the endpoint of the API is api.planet
  version: "1.37"          # default; 1.34 or later, also with a patch: 1.37.2
  endpoint: haproxy        # HAProxy on the load-balancer host; default: proxy, a small proxy on every host
  externalNames:           # further names and addresses in the certificate of the API servers
    - api.planet.example.org
  podSupernet: 10.128.0.0/14  # a block per site, and of it a /24 per node; [10.128.0.0/14, "fd00:128::/48"]: both families
  serviceSubnet: 10.96.0.0/16 # default; two values, as podSupernet and each nodeIP, for both families
  dnsDomain: cluster.local # default
  source: preinstalled     # default; bundle (with "bundle: FILE") or apt
  # imageRepository: registry.example.org/k8s   # default: registry.k8s.io
  containerd:
    mode: managed          # default; existing leaves its configuration alone
    # extraToml: |         # appended to the configuration
    #   [debug]
    #   level = "info"
  cni: routes              # default: no second encapsulation; none, or {manifest: FILE}
  # networkPolicy: true    # NetworkPolicies are enforced; default: false; for cni: routes
  etcd:
    # heartbeat: 120ms     # default: both follow the measured round trips
    # election: 1200ms
    acceptSlow: false      # default; true builds etcd over more than 100 ms
    # quota: 8Gi           # default: unchanged, at first 2Gi
  # backup:                # each control plane saves encrypted backups; default: none
  #   recipients: [age1...]
  #   every: 24h           # default
  #   keep: 14             # default
  #   directory: /var/backups/kubeinit   # default
  allowCgroupV1: false     # default
  kubeProxy:
    mode: nftables         # default; iptables for kernels before 5.13
    # conntrackMaxPerCore: 0   # default: kube-proxy's; 0 leaves the kernel's value
    # conntrackMin: 0
  # workerLatency: medium  # medium or low: more patience with nodes on slow links; default: Kubernetes' own again
  # encryptSecrets: true   # API servers encrypt Secrets before etcd gets them; default: as it is
  # apiServer:             # flags of kube-apiserver by their names; default: those that are there stay
  #   oidc-issuer-url: https://id.example.org
  #   oidc-client-id: kubernetes
  #   audit-policy-file: audit.yaml  # beside this file; goes to every control plane
  # kubelet:               # fields of KubeletConfiguration by their names, for all nodes; default: likewise
  #   maxPods: 200
  #   evictionHard: {memory.available: 5%}
  #   systemReserved: {cpu: 500m, memory: 1Gi}

sites:
  - name: site10
    region: planet         # default: the name of the site; label topology.kubernetes.io/region
    zone: site10           # default: the name of the site; label topology.kubernetes.io/zone
    prefixes: [192.168.10.0/24]
    podBlock: 10.128.0.0/18  # default: chosen, and kept from then on
    gateways: [gw10]
    mesh: meshd            # default; node (see below), openvpn (a router attached elsewhere) or none
  - name: site20
    region: planet
    prefixes: [192.168.20.0/24]
    gateways: [gw20]
  - name: site30
    region: planet
    prefixes: [192.168.30.0/24]
    gateways: [gw30]
    # With a router that speaks OpenVPN instead of gateways of its own:
    # mesh: openvpn
    # via: gw10            # the gateway with meshd that the router is attached to
    # router:
    #   address: 192.168.30.1  # in the LAN of this site
    #   interface: vtun0   # default; the tunnel there
  # Single machines without a gateway, as at a cloud: kubeinit makes each of them a
  # member of the mesh. There are no prefixes and no gateways then. nodeIP is any address
  # that nobody has: the machine gets it, and ssh names one that it has already.
  # - {name: cloud, mesh: node}

hosts:
  # Routers: meshd and sshd, nothing of Kubernetes.
  - {name: gw10, site: site10, nodeIP: 192.168.10.1, roles: [gateway]}
  - {name: gw20, site: site20, nodeIP: 192.168.20.1, roles: [gateway]}
  - {name: gw30, site: site30, nodeIP: 192.168.30.1, roles: [gateway]}

  - name: lb
    site: site10
    nodeIP: 192.168.10.253
    roles: [loadbalancer]

  - name: master01
    site: site10
    nodeIP: 192.168.10.101 # the address that all hosts reach it by; the InternalIP of its node
    roles: [control-plane] # with worker as well it gets no taint and runs ordinary pods
    ssh:                   # all of it may be left out
      address: 192.168.10.101 # default: nodeIP
      port: 22             # default
      user: root           # default; another one needs sudo: true
      # key: ~/.ssh/id_ed25519       # default: the agent, then the usual files
      # jump: gw10                   # a host of this file, or user@address:port
      # sudo: true                   # default: false; sudo -n, so without a password
      # knownHosts: known_hosts      # default: ~/.ssh/known_hosts
  - {name: master02, site: site10, nodeIP: 192.168.10.102, roles: [control-plane]}
  - {name: master03, site: site10, nodeIP: 192.168.10.103, roles: [control-plane]}

  - name: node01
    site: site20
    nodeIP: 192.168.20.101
    roles: [worker]
    labels:
      example.org/disk: ssd
    taints: []             # "key=value:Effect", as kubectl writes them
  - {name: node02, site: site20, nodeIP: 192.168.20.102, roles: [worker]}
  - {name: node03, site: site30, nodeIP: 192.168.30.101, roles: [worker]}
  - {name: node04, site: site30, nodeIP: 192.168.30.102, roles: [worker]}

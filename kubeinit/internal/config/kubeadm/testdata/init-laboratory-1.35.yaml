# written by kubeinit; changes are overwritten
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
bootstrapTokens:
  - token: abcdef.0123456789abcdef
    description: of kubeinit
    ttl: 2h0m0s
certificateKey: "0000000000000000000000000000000000000000000000000000000000000001"
localAPIEndpoint:
  advertiseAddress: 192.168.10.101
  bindPort: 6443
nodeRegistration:
  name: master01
  criSocket: unix:///run/containerd/containerd.sock
  imagePullPolicy: IfNotPresent
  imagePullSerial: false
  taints: []
  kubeletExtraArgs:
    - name: node-ip
      value: 192.168.10.101
    - name: node-labels
      value: topology.kubernetes.io/region=s10,topology.kubernetes.io/zone=s10
  ignorePreflightErrors:
    - SystemVerification
timeouts:
  controlPlaneComponentHealthCheck: 7m20s
  kubeletHealthCheck: 7m20s
  kubernetesAPICall: 7m20s
  etcdAPICall: 7m20s
  tlsBootstrap: 9m0s
  discovery: 9m0s
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
clusterName: planet
kubernetesVersion: v1.35.0
controlPlaneEndpoint: api.planet:7443
imageRepository: registry.test/k8s
networking:
  podSubnet: 10.128.0.0/12
  serviceSubnet: 10.96.0.0/16
  dnsDomain: cluster.test
apiServer:
  certSANs:
    - api.planet
    - 127.0.0.1
    - ::1
    - 192.168.10.101
    - 192.168.10.102
    - 192.168.10.103
    - 203.0.113.7
  extraArgs:
    - name: default-not-ready-toleration-seconds
      value: "60"
    - name: default-unreachable-toleration-seconds
      value: "60"
controllerManager:
  extraArgs:
    - name: allocate-node-cidrs
      value: "false"
    - name: node-monitor-grace-period
      value: 2m0s
etcd:
  local:
    extraArgs:
      - name: heartbeat-interval
        value: "120"
      - name: election-timeout
        value: "1200"
    serverCertSANs:
      - 192.168.10.101
      - 192.168.10.102
      - 192.168.10.103
    peerCertSANs:
      - 192.168.10.101
      - 192.168.10.102
      - 192.168.10.103
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: systemd
failCgroupV1: false
resolvConf: /run/systemd/resolve/resolv.conf
failSwapOn: false
nodeStatusUpdateFrequency: 20s
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: iptables
detectLocalMode: ClusterCIDR
clusterCIDR: 10.128.0.0/12
conntrack:
  maxPerCore: 0
  min: 0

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
  taints:
    - key: node-role.kubernetes.io/control-plane
      effect: NoSchedule
  kubeletExtraArgs:
    - name: node-ip
      value: 192.168.10.101
    - name: node-labels
      value: topology.kubernetes.io/region=s10,topology.kubernetes.io/zone=s10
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
kubernetesVersion: v1.34.4
controlPlaneEndpoint: api.planet:7443
networking:
  podSubnet: 10.128.0.0/12
  serviceSubnet: 10.96.0.0/16
apiServer:
  certSANs:
    - api.planet
    - 127.0.0.1
    - ::1
    - 192.168.10.101
    - 192.168.10.102
    - 192.168.10.103
    - 203.0.113.7
controllerManager:
  extraArgs:
    - name: allocate-node-cidrs
      value: "false"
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
failSwapOn: false
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
mode: nftables
detectLocalMode: ClusterCIDR
clusterCIDR: 10.128.0.0/12

# written by kubeinit; changes are overwritten
apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
discovery:
  file:
    kubeConfigPath: /run/kubeinit/kubeadm-discovery.yaml
  tlsBootstrapToken: abcdef.0123456789abcdef
controlPlane:
  localAPIEndpoint:
    advertiseAddress: 192.168.10.101
    bindPort: 6443
  certificateKey: "0000000000000000000000000000000000000000000000000000000000000001"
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
  kubernetesAPICall: 1m50s
  etcdAPICall: 7m20s
  tlsBootstrap: 9m0s
  discovery: 9m0s

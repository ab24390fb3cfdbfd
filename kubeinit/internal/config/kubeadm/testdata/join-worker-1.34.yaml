# written by kubeinit; changes are overwritten
apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
discovery:
  file:
    kubeConfigPath: /run/kubeinit/kubeadm-discovery.yaml
  tlsBootstrapToken: abcdef.0123456789abcdef
nodeRegistration:
  name: node01
  criSocket: unix:///run/containerd/containerd.sock
  imagePullPolicy: IfNotPresent
  imagePullSerial: false
  taints:
    - key: gpu
      value: "yes"
      effect: NoSchedule
  kubeletExtraArgs:
    - name: node-ip
      value: 192.168.20.101
    - name: node-labels
      value: disk=ssd,topology.kubernetes.io/region=s20,topology.kubernetes.io/zone=s20
timeouts:
  controlPlaneComponentHealthCheck: 7m20s
  kubeletHealthCheck: 7m20s
  kubernetesAPICall: 1m50s
  etcdAPICall: 7m20s
  tlsBootstrap: 9m0s
  discovery: 9m0s

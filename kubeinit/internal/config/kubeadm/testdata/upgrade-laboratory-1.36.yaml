# written by kubeinit; changes are overwritten
apiVersion: kubeadm.k8s.io/v1beta4
kind: UpgradeConfiguration
apply:
  kubernetesVersion: v1.36.0
  ignorePreflightErrors:
    - SystemVerification
  imagePullPolicy: IfNotPresent
  imagePullSerial: false
node:
  ignorePreflightErrors:
    - SystemVerification
  imagePullPolicy: IfNotPresent
  imagePullSerial: false
timeouts:
  controlPlaneComponentHealthCheck: 7m20s
  kubeletHealthCheck: 7m20s
  kubernetesAPICall: 1m50s
  etcdAPICall: 7m20s
  tlsBootstrap: 9m0s
  discovery: 9m0s
  upgradeManifests: 9m0s

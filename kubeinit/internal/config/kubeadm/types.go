package kubeadm

// The types are those parts of kubeadm.k8s.io/v1beta4 that kubeinit sets, in reading order. Between kubeadm 1.34
// and 1.37 none of these fields changed.

const v1beta4 = "kubeadm.k8s.io/v1beta4"

// head has the two fields with which every Kubernetes document begins.
type head struct {
	APIVersion string `yaml:"apiVersion"`
	Kind       string `yaml:"kind"`
}

type initConfiguration struct {
	head             `yaml:",inline"`
	BootstrapTokens  []bootstrapToken `yaml:"bootstrapTokens,omitempty"`
	CertificateKey   string           `yaml:"certificateKey,omitempty"`
	LocalAPIEndpoint apiEndpoint      `yaml:"localAPIEndpoint"`
	NodeRegistration nodeRegistration `yaml:"nodeRegistration"`
	Timeouts         timeouts         `yaml:"timeouts"`
}

type bootstrapToken struct {
	Token       string `yaml:"token"`
	Description string `yaml:"description"`
	TTL         string `yaml:"ttl"`
}

type clusterConfiguration struct {
	head                 `yaml:",inline"`
	ClusterName          string     `yaml:"clusterName"`
	KubernetesVersion    string     `yaml:"kubernetesVersion"`
	ControlPlaneEndpoint string     `yaml:"controlPlaneEndpoint"`
	ImageRepository      string     `yaml:"imageRepository,omitempty"`
	CertificatesDir      string     `yaml:"certificatesDir,omitempty"`
	Networking           networking `yaml:"networking"`
	APIServer            apiServer  `yaml:"apiServer"`
	ControllerManager    component  `yaml:"controllerManager"`
	Etcd                 *etcd      `yaml:"etcd,omitempty"`
}

type networking struct {
	PodSubnet     string `yaml:"podSubnet"`
	ServiceSubnet string `yaml:"serviceSubnet"`
	DNSDomain     string `yaml:"dnsDomain,omitempty"`
}

type apiServer struct {
	CertSANs     []string        `yaml:"certSANs"`
	ExtraArgs    []arg           `yaml:"extraArgs,omitempty"`
	ExtraVolumes []hostPathMount `yaml:"extraVolumes,omitempty"`
}

type hostPathMount struct {
	Name      string `yaml:"name"`
	HostPath  string `yaml:"hostPath"`
	MountPath string `yaml:"mountPath"`
	ReadOnly  bool   `yaml:"readOnly,omitempty"`
	PathType  string `yaml:"pathType,omitempty"`
}

type component struct {
	ExtraArgs []arg `yaml:"extraArgs,omitempty"`
}

type etcd struct {
	Local localEtcd `yaml:"local"`
}

type localEtcd struct {
	ExtraArgs      []arg    `yaml:"extraArgs,omitempty"`
	ServerCertSANs []string `yaml:"serverCertSANs,omitempty"`
	PeerCertSANs   []string `yaml:"peerCertSANs,omitempty"`
}

type arg struct {
	Name  string `yaml:"name"`
	Value string `yaml:"value"`
}

type apiEndpoint struct {
	AdvertiseAddress string `yaml:"advertiseAddress"`
	BindPort         int    `yaml:"bindPort"`
}

type nodeRegistration struct {
	Name                  string   `yaml:"name"`
	CRISocket             string   `yaml:"criSocket"`
	ImagePullPolicy       string   `yaml:"imagePullPolicy"`
	ImagePullSerial       *bool    `yaml:"imagePullSerial"`
	Taints                []taint  `yaml:"taints"`
	KubeletExtraArgs      []arg    `yaml:"kubeletExtraArgs"`
	IgnorePreflightErrors []string `yaml:"ignorePreflightErrors,omitempty"`
}

type taint struct {
	Key    string `yaml:"key"`
	Value  string `yaml:"value,omitempty"`
	Effect string `yaml:"effect"`
}

type joinConfiguration struct {
	head             `yaml:",inline"`
	Discovery        discovery         `yaml:"discovery"`
	ControlPlane     *joinControlPlane `yaml:"controlPlane,omitempty"`
	NodeRegistration nodeRegistration  `yaml:"nodeRegistration"`
	Timeouts         timeouts          `yaml:"timeouts"`
}

type discovery struct {
	File              fileDiscovery `yaml:"file"`
	TLSBootstrapToken string        `yaml:"tlsBootstrapToken,omitempty"`
}

type fileDiscovery struct {
	KubeConfigPath string `yaml:"kubeConfigPath"`
}

// kubeconfig is the discovery file of kubeadm join.
type kubeconfig struct {
	APIVersion string         `yaml:"apiVersion"`
	Kind       string         `yaml:"kind"`
	Clusters   []namedCluster `yaml:"clusters"`
	// The rest is for a node that joins with a client certificate.
	Users          []namedUser    `yaml:"users,omitempty"`
	Contexts       []namedContext `yaml:"contexts,omitempty"`
	CurrentContext string         `yaml:"current-context,omitempty"`
}

type namedUser struct {
	Name string            `yaml:"name"`
	User map[string]string `yaml:"user"`
}

type namedContext struct {
	Name    string            `yaml:"name"`
	Context map[string]string `yaml:"context"`
}

type namedCluster struct {
	Name    string        `yaml:"name"`
	Cluster clusterAccess `yaml:"cluster"`
}

type clusterAccess struct {
	Server                   string `yaml:"server"`
	CertificateAuthorityData string `yaml:"certificate-authority-data"`
}

type joinControlPlane struct {
	LocalAPIEndpoint apiEndpoint `yaml:"localAPIEndpoint"`
	CertificateKey   string      `yaml:"certificateKey"`
}

type timeouts struct {
	ControlPlaneComponentHealthCheck string `yaml:"controlPlaneComponentHealthCheck"`
	KubeletHealthCheck               string `yaml:"kubeletHealthCheck"`
	KubernetesAPICall                string `yaml:"kubernetesAPICall"`
	EtcdAPICall                      string `yaml:"etcdAPICall"`
	TLSBootstrap                     string `yaml:"tlsBootstrap"`
	Discovery                        string `yaml:"discovery"`
}

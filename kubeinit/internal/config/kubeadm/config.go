// Package kubeadm writes the configuration that real kubeadm reads, with small
// types of its own for the API version kubeadm.k8s.io/v1beta4, which kubeadm
// 1.34 to 1.37 share. It runs nothing and opens nothing.
//
// Secrets, that is bootstrap tokens and the certificate key, travel in these
// files and never in arguments: "kubeadm init", "kubeadm join", "kubeadm token
// create" and "kubeadm init phase upload-certs --upload-certs" all take them
// with --config.
package kubeadm

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"net/netip"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

// Ports and paths on every host.
const (
	// APIPort is where the API servers listen, and HAProxy in front of them.
	APIPort = 6443
	// Socket is where containerd listens for the kubelet.
	Socket = "unix:///run/containerd/containerd.sock"
	// EtcdQuotaFlag is the flag of etcd for Cluster.EtcdQuota.
	EtcdQuotaFlag = "quota-backend-bytes"
	// ControlPlaneTaint keeps ordinary pods away from control planes.
	ControlPlaneTaint = "node-role.kubernetes.io/control-plane"
)

const header = "# written by kubeinit; changes are overwritten\n"

// Cluster is what all hosts of a cluster have in common. It must stay the same
// from the first host's init to the last host's join.
type Cluster struct {
	Name    string
	Version semver.Version
	// Endpoint is name:port, the same on every host. It is never an address,
	// because kubeadm does not support that it changes later.
	Endpoint string
	// CertSANs are names and addresses in the certificate of each API server,
	// beside those that kubeadm adds.
	CertSANs []string
	// PodSubnet covers the pods of all sites. kubeadm's own division of it among
	// the nodes is off.
	PodSubnet     netip.Prefix
	ServiceSubnet netip.Prefix
	// SecondPods and SecondServices are those of the other family of addresses, in a
	// cluster with both.
	SecondPods, SecondServices netip.Prefix

	DNSDomain string // empty: cluster.local
	// ImageRepository is empty for kubeadm's default.
	ImageRepository string
	// Heartbeat and Election are the timers of etcd, in whole milliseconds; 0
	// leaves etcd's own.
	Heartbeat, Election time.Duration
	// EtcdQuota is in bytes; 0 leaves the quota unchanged.
	EtcdQuota int64
	// EtcdSANs are further names and addresses of the etcd members.
	EtcdSANs []string
	// RTT is the largest median round trip between any two hosts; time-outs grow
	// with it.
	RTT time.Duration
	// AllowCgroupV1 accepts hosts with cgroup v1.
	AllowCgroupV1 bool
	KubeProxy     inventory.KubeProxy
	Exposed       inventory.Exposure // nil leaves the addresses of NodePorts to kube-proxy
	// WorkerLatency is how patient the cluster is with its nodes.
	WorkerLatency Latency
	// APIServer are further flags of API servers; nil leaves those of one that runs.
	APIServer []Flag
	// Encryption is the file, on control planes, with the keys for Secrets; empty: what is
	// there stays.
	Encryption string
	// Kubelet are further fields of the configuration of all kubelets; nil likewise.
	Kubelet inventory.Options
	// ResolvConf is the resolver file that pods inherit, on every host. Empty
	// lets each kubelet choose: that of systemd-resolved where it runs.
	ResolvConf string
}

// Node is a host that becomes a node.
type Node struct {
	Name string
	// Address is the one that the others reach it at: InternalIP, and on control
	// planes also what its API server and etcd advertise.
	Address netip.Addr
	// Second is the one of the other family, in a cluster with both. Only pods and
	// Services use it: API servers and etcd have one address.
	Second netip.Addr
	// Labels must be ones that a kubelet may set itself, see KubeletLabels.
	Labels map[string]string
	Taints []inventory.Taint
	// ControlPlane says what it runs; Worker that ordinary pods may come, which
	// on a control plane leaves out ControlPlaneTaint.
	ControlPlane, Worker bool
	// ResolvConf is the file with the name servers for its pods. Empty: the one that
	// kubeadm chose on the first control plane, for all nodes.
	ResolvConf string
	// InPodRange says that Address is the first of the node's own pod range, which no pod gets.
	InPodRange bool
	// ConfigDir is a directory of files that override the kubelet's configuration; empty: none.
	ConfigDir string
}

// Addresses are what the API lists as InternalIP, with a space between two.
func (n Node) Addresses() string { return strings.Replace(both(n.Address, n.Second), ",", " ", 1) }

// Init returns the configuration of "kubeadm init" on the first control plane.
// It holds the two secrets and belongs into a file with mode 0600. The same
// file is what "kubeadm token create" and the phase upload-certs want later.
func Init(c Cluster, n Node, token Token, key CertificateKey) ([]byte, error) {
	err := errors.Join(c.check(), n.check(c), token.check(), key.check())
	if !n.ControlPlane {
		err = errors.Join(err, fmt.Errorf("node %s: init needs a control plane", n.Name))
	}
	if err != nil {
		return nil, err
	}
	return documents(
		initConfiguration{
			head:             head{v1beta4, "InitConfiguration"},
			BootstrapTokens:  []bootstrapToken{{Token: token.Secret(), Description: "of kubeinit", TTL: tokenTTL.String()}},
			CertificateKey:   key.Secret(),
			LocalAPIEndpoint: apiEndpoint{n.Address.String(), APIPort},
			NodeRegistration: c.registration(n),
			Timeouts:         initTimeouts(c.RTT),
		},
		c.configuration(),
		c.kubelet(),
		c.kubeProxy(),
	)
}

// Certificates returns the configuration with which "kubeadm init phase certs" makes
// the certificates of a control plane in a directory. It holds no secrets.
func Certificates(c Cluster, n Node, dir string) ([]byte, error) {
	if err := errors.Join(c.check(), n.check(c)); err != nil {
		return nil, err
	}
	cluster := c.configuration()
	cluster.CertificatesDir = dir
	return documents(initConfiguration{
		head:             head{v1beta4, "InitConfiguration"},
		LocalAPIEndpoint: apiEndpoint{n.Address.String(), APIPort},
		NodeRegistration: c.registration(n),
		Timeouts:         scaledTimeouts(c.RTT),
	}, cluster)
}

// Discovery is what a host needs to join. It knows the cluster by the certificate
// of its authority: by a token alone it would have to wait until the cluster has
// signed its address with that, which takes seconds after init, and kubeadm looks
// every 5 s only (DiscoveryRetryInterval).
type Discovery struct {
	Token Token
	// CA is what Authority returns for the cluster's ca.crt.
	CA []byte
	// File is where what Kubeconfig returns lies on the host.
	File string
	// Key is needed by control planes only.
	Key CertificateKey
	// Client, unless empty, takes the place of Token.
	Client KeyPair
}

// Kubeconfig describes how to connect to the cluster. Its only secret is Client.
func (d Discovery) Kubeconfig(c Cluster) ([]byte, error) {
	k := kubeconfig{APIVersion: "v1", Kind: "Config", Clusters: []namedCluster{{Cluster: clusterAccess{
		Server: "https://" + c.Endpoint, CertificateAuthorityData: base64.StdEncoding.EncodeToString(d.CA),
	}}}}
	if len(d.Client.Key) > 0 {
		const name = "join"
		k.Clusters[0].Name, k.CurrentContext = name, name
		k.Contexts = []namedContext{{name, map[string]string{"cluster": name, "user": name}}}
		k.Users = []namedUser{{name, map[string]string{
			"client-certificate-data": base64.StdEncoding.EncodeToString(d.Client.Certificate),
			"client-key-data":         base64.StdEncoding.EncodeToString(d.Client.Key),
		}}}
	}
	return documents(k)
}

// Join returns the configuration of "kubeadm join" for a control plane or a
// worker. It holds secrets and belongs into a file with mode 0600.
func Join(c Cluster, n Node, d Discovery) ([]byte, error) {
	err := errors.Join(c.check(), n.check(c))
	if len(d.Client.Key) == 0 {
		err = errors.Join(err, d.Token.check())
	}
	if !path.IsAbs(d.File) {
		err = errors.Join(err, fmt.Errorf("discovery file %q: want an absolute path", d.File))
	}
	if n.ControlPlane {
		err = errors.Join(err, d.Key.check())
	}
	if err != nil {
		return nil, err
	}
	j := joinConfiguration{
		head:             head{v1beta4, "JoinConfiguration"},
		Discovery:        discovery{File: fileDiscovery{d.File}, TLSBootstrapToken: d.Token.Secret()},
		NodeRegistration: c.registration(n),
		Timeouts:         scaledTimeouts(c.RTT),
	}
	if n.ControlPlane {
		j.ControlPlane = &joinControlPlane{
			LocalAPIEndpoint: apiEndpoint{n.Address.String(), APIPort},
			CertificateKey:   d.Key.Secret(),
		}
	}
	return documents(j)
}

// IgnoredPreflightErrors returns the checks of kubeadm that are not to stop it,
// by the minor version. From 1.35 on SystemVerification refuses cgroup v1 even
// if the kubelet is told to accept it; 1.34 warns.
func IgnoredPreflightErrors(v semver.Version, allowCgroupV1 bool) []string {
	if allowCgroupV1 && v.Minor >= 35 {
		return []string{"SystemVerification"}
	}
	return nil
}

func (c Cluster) configuration() clusterConfiguration {
	out := clusterConfiguration{
		head:                 head{v1beta4, "ClusterConfiguration"},
		ClusterName:          c.Name,
		KubernetesVersion:    c.Version.Tag(),
		ControlPlaneEndpoint: c.Endpoint,
		ImageRepository:      c.ImageRepository,
		Networking:           networking{both(c.PodSubnet, c.SecondPods), both(c.ServiceSubnet, c.SecondServices), c.DNSDomain},
		APIServer:            apiServer{CertSANs: distinct(c.CertSANs)},
		// The ranges of the nodes come from the plan, not from the controller.
		ControllerManager: component{ExtraArgs: []arg{{"allocate-node-cidrs", "false"}}},
	}
	if len(c.etcdArgs()) > 0 || len(c.EtcdSANs) > 0 {
		sans := distinct(c.EtcdSANs)
		out.Etcd = &etcd{Local: localEtcd{ExtraArgs: c.etcdArgs(), ServerCertSANs: sans, PeerCertSANs: sans}}
	}
	for _, f := range c.args(ControllerManager) {
		out.ControllerManager.ExtraArgs = append(out.ControllerManager.ExtraArgs, arg(f))
	}
	for _, f := range c.args(APIServer) {
		out.APIServer.ExtraArgs = append(out.APIServer.ExtraArgs, arg(f))
	}
	out.APIServer.ExtraVolumes = c.volumes()
	return out
}

func (c Cluster) etcdArgs() []arg {
	var out []arg
	if c.Heartbeat > 0 {
		out = append(out, arg{"heartbeat-interval", strconv.FormatInt(c.Heartbeat.Milliseconds(), 10)})
	}
	if c.Election > 0 {
		out = append(out, arg{"election-timeout", strconv.FormatInt(c.Election.Milliseconds(), 10)})
	}
	if c.EtcdQuota > 0 {
		out = append(out, arg{EtcdQuotaFlag, strconv.FormatInt(c.EtcdQuota, 10)})
	}
	return out
}

// registration is about one node. Taints are always written, because kubeadm
// takes their absence for a wish.
func (c Cluster) registration(n Node) nodeRegistration {
	serial := false
	taints := []taint{}
	if n.ControlPlane && !n.Worker {
		taints = append(taints, taint{Key: ControlPlaneTaint, Effect: "NoSchedule"})
	}
	for _, t := range n.Taints {
		taints = append(taints, taint(t))
	}
	args := []arg{{"node-ip", both(n.Address, n.Second)}}
	if len(n.Labels) > 0 {
		args = append(args, arg{"node-labels", joinLabels(n.Labels)})
	}
	if n.ResolvConf != "" { // deprecated in favour of the file that all nodes share
		args = append(args, arg{"resolv-conf", n.ResolvConf})
	}
	if n.ConfigDir != "" {
		args = append(args, arg{"config-dir", n.ConfigDir})
	}
	return nodeRegistration{
		Name:                  n.Name,
		CRISocket:             Socket,
		ImagePullPolicy:       "IfNotPresent",
		ImagePullSerial:       &serial,
		Taints:                taints,
		KubeletExtraArgs:      args,
		IgnorePreflightErrors: IgnoredPreflightErrors(c.Version, c.AllowCgroupV1),
	}
}

// both writes one or two values as kubeadm and kubelet take those of two families
// (kubernetes.io, "Dual-stack support with kubeadm").
func both[T interface {
	fmt.Stringer
	IsValid() bool
}](first, second T) string {
	if !second.IsValid() {
		return first.String()
	}
	return first.String() + "," + second.String()
}

// distinct leaves out repetitions and keeps the order.
func distinct(list []string) []string {
	var out []string
	for _, s := range list {
		if !slices.Contains(out, s) {
			out = append(out, s)
		}
	}
	return out
}

// documents writes several YAML documents under the usual first line.
func documents(docs ...any) ([]byte, error) {
	b := bytes.NewBufferString(header)
	e := yaml.NewEncoder(b)
	e.SetIndent(2)
	for _, d := range docs {
		if err := e.Encode(d); err != nil {
			return nil, fmt.Errorf("write kubeadm configuration: %w", err)
		}
	}
	if err := e.Close(); err != nil {
		return nil, fmt.Errorf("write kubeadm configuration: %w", err)
	}
	return b.Bytes(), nil
}

func joinLabels(labels map[string]string) string {
	var out []string
	for k, v := range labels {
		out = append(out, k+"="+v)
	}
	slices.Sort(out)
	return strings.Join(out, ",")
}

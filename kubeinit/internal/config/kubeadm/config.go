// Package kubeadm generates the configuration files for kubeadm. It has small types of its own for the API version
// kubeadm.k8s.io/v1beta4, which kubeadm 1.34 to 1.38 share. The package runs no program and opens no file.
//
// A new cluster gets whole files, from Init and Join. For a running cluster, the Amend methods edit the existing YAML.
// They change only the settings that kubeinit manages, and report each change as a [Difference].
//
// The secrets, which are bootstrap tokens and the certificate key, are passed in these files and never as arguments.
// "kubeadm init", "kubeadm join", "kubeadm token create" and "kubeadm init phase upload-certs --upload-certs" all read
// them with --config.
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
	// Endpoint is the control plane endpoint as name:port, the same on every host. It is never an IP address, because
	// kubeadm does not support a later change of the endpoint.
	Endpoint string
	// CertSANs are the names and addresses in the certificate of each API server, in addition to those that kubeadm adds.
	CertSANs []string
	// PodSubnet covers the pods of all sites. kubeinit assigns the ranges of the nodes, so allocate-node-cidrs is off.
	PodSubnet     netip.Prefix
	ServiceSubnet netip.Prefix
	// SecondPods and SecondServices are the subnets of the second address family in a dual-stack cluster.
	SecondPods, SecondServices netip.Prefix

	DNSDomain string // empty: cluster.local
	// ImageRepository is empty for kubeadm's default.
	ImageRepository string
	// Heartbeat and Election are the timers of etcd, in whole milliseconds. 0 keeps etcd's default.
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
	// Exposed lists what the nodes serve to clients outside the mesh. Here it decides only at which addresses NodePorts
	// answer; nil leaves that to kube-proxy.
	Exposed inventory.Exposure
	// WorkerLatency selects how long the control plane waits for nodes that do not report.
	WorkerLatency Latency
	// APIServer has additional flags for the API servers. With nil, a running API server keeps its flags.
	APIServer []Flag
	// LimitAnonymous gives the API servers AnonymousFile, unless the administrator configures their authentication.
	LimitAnonymous bool
	// Encryption is the path, on control planes, of the file with the keys that encrypt Secrets. If it is empty, a
	// running API server keeps its setting.
	Encryption string
	// Kubelet has additional fields for the configuration of all kubelets. With nil, running kubelets keep their fields.
	Kubelet inventory.Options
	// ResolvConf is the resolver file that pods inherit, on every host. If it is empty, each kubelet chooses the file,
	// and uses the file of systemd-resolved where that service runs.
	ResolvConf string
}

// Node is a host that becomes a node.
type Node struct {
	Name string
	// Address is the node's InternalIP, at which the other nodes reach it. On a control plane, the API server and etcd
	// also advertise this address.
	Address netip.Addr
	// Second is the address of the second family in a dual-stack cluster. Only pods and Services use it, because API
	// servers and etcd have one address.
	Second netip.Addr
	// Labels may hold only labels that a kubelet may set itself; see KubeletLabels.
	Labels map[string]string
	Taints []inventory.Taint
	// ControlPlane is set if the node runs the control plane, and Worker is set if it runs ordinary pods. A node with
	// both roles does not get ControlPlaneTaint.
	ControlPlane, Worker bool
	// ResolvConf is the file with the name servers for the node's pods. If it is empty, the node uses the path that
	// kubeadm chose for all nodes on the first control plane.
	ResolvConf string
	// InPodRange says that Address is the first address of the node's own pod range, as on a node that is itself a member
	// of the mesh. No pod gets that address.
	InPodRange bool
	// ConfigDir is a directory of files that override the kubelet's configuration; empty: none.
	ConfigDir string
}

// Addresses returns the node's InternalIP addresses, separated by a space.
func (n Node) Addresses() string { return strings.Replace(dualStack(n.Address, n.Second), ",", " ", 1) }

// Init returns the configuration of "kubeadm init" on the first control plane. The configuration holds the token and
// the key, so its file must have mode 0600. "kubeadm token create" and the phase upload-certs read the same file later.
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

// Discovery is what a host needs to join. The host gets the cluster's CA certificate in a file, and authenticates the
// cluster by that certificate.
//
// kubeadm's alternative, discovery by token, is slow. The host would wait until the cluster has signed its cluster-info
// with the token. That takes seconds after init, and kubeadm checks only every 5 s (DiscoveryRetryInterval).
type Discovery struct {
	Token Token
	// CA is the cluster's CA certificate in PEM, as Authority returns it.
	CA []byte
	// File is the path on the host of the file that Kubeconfig returns.
	File string
	// Key is needed by control planes only.
	Key CertificateKey
	// Client, unless it is empty, is a client certificate with which the host authenticates instead of Token.
	Client KeyPair
}

// Kubeconfig returns the discovery file, which tells kubeadm how to connect to the cluster. It has d.Client or d.Token,
// because kubeadm asks for cluster-info until the API server knows the client (discovery/file, ValidateConfigInfo).
func (d Discovery) Kubeconfig(c Cluster) ([]byte, error) {
	const name = "join"
	user := map[string]string{"token": d.Token.Secret()}
	if len(d.Client.Key) > 0 {
		user = map[string]string{
			"client-certificate-data": base64.StdEncoding.EncodeToString(d.Client.Certificate),
			"client-key-data":         base64.StdEncoding.EncodeToString(d.Client.Key),
		}
	}
	access := clusterAccess{Server: "https://" + c.Endpoint, CertificateAuthorityData: base64.StdEncoding.EncodeToString(d.CA)}
	return documents(kubeconfig{
		APIVersion: "v1", Kind: "Config", CurrentContext: name,
		Clusters: []namedCluster{{Name: name, Cluster: access}},
		Contexts: []namedContext{{name, map[string]string{"cluster": name, "user": name}}},
		Users:    []namedUser{{name, user}},
	})
}

// Join returns the configuration of "kubeadm join" for a control plane or a
// worker. The configuration holds secrets, so its file must have mode 0600.
func Join(c Cluster, n Node, d Discovery) ([]byte, error) {
	err := errors.Join(c.check(), n.check(c))
	if len(d.Client.Key) == 0 { // without a client certificate, the host needs the token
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

// IgnoredPreflightErrors returns the preflight checks whose failure kubeadm v must ignore. From 1.35 on,
// SystemVerification refuses cgroup v1 even if the kubelet is configured to accept it. kubeadm 1.34 only warns.
func IgnoredPreflightErrors(v semver.Version, allowCgroupV1 bool) []string {
	if allowCgroupV1 && v.Minor >= 35 {
		return []string{"SystemVerification"}
	}
	return nil
}

// configuration returns kubeadm's ClusterConfiguration.
func (c Cluster) configuration() clusterConfiguration {
	out := clusterConfiguration{
		head:                 head{v1beta4, "ClusterConfiguration"},
		ClusterName:          c.Name,
		KubernetesVersion:    c.Version.Tag(),
		ControlPlaneEndpoint: c.Endpoint,
		ImageRepository:      c.ImageRepository,
		Networking:           networking{dualStack(c.PodSubnet, c.SecondPods), dualStack(c.ServiceSubnet, c.SecondServices), c.DNSDomain},
		APIServer:            apiServer{CertSANs: distinct(c.CertSANs)},
		// kubeinit assigns the pod range of each node, so the controller manager must not allocate ranges.
		ControllerManager: component{ExtraArgs: []arg{{"allocate-node-cidrs", "false"}}},
	}
	if len(c.etcdArgs()) > 0 || len(c.EtcdSANs) > 0 {
		sans := distinct(c.EtcdSANs)
		out.Etcd = &etcd{Local: localEtcd{ExtraArgs: c.etcdArgs(), ServerCertSANs: sans, PeerCertSANs: sans}}
	}
	for _, f := range c.componentFlags(ControllerManager) {
		out.ControllerManager.ExtraArgs = append(out.ControllerManager.ExtraArgs, arg(f))
	}
	for _, f := range c.componentFlags(APIServer) {
		out.APIServer.ExtraArgs = append(out.APIServer.ExtraArgs, arg(f))
	}
	out.APIServer.ExtraVolumes = c.volumes()
	return out
}

// etcdArgs returns the flags for etcd's two timers and its quota. It omits a flag whose field in c is 0.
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

// registration returns the nodeRegistration section for n. The list of taints is never nil, because kubeadm applies
// its default taints if the list is missing.
func (c Cluster) registration(n Node) nodeRegistration {
	serial := false
	taints := []taint{}
	if n.ControlPlane && !n.Worker {
		taints = append(taints, taint{Key: ControlPlaneTaint, Effect: "NoSchedule"})
	}
	for _, t := range n.Taints {
		taints = append(taints, taint(t))
	}
	args := []arg{{"node-ip", dualStack(n.Address, n.Second)}}
	if len(n.Labels) > 0 {
		args = append(args, arg{"node-labels", joinLabels(n.Labels)})
	}
	if n.ResolvConf != "" { // the flag is deprecated, but its replacement is in the configuration file that all nodes share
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

// dualStack formats a value, followed by a comma and the value of the second address family if that is valid. kubeadm
// and the kubelet take this form (kubernetes.io, "Dual-stack support with kubeadm").
func dualStack[T interface {
	fmt.Stringer
	IsValid() bool
}](first, second T) string {
	if !second.IsValid() {
		return first.String()
	}
	return first.String() + "," + second.String()
}

// distinct returns list without duplicates, in the same order.
func distinct(list []string) []string {
	var out []string
	for _, s := range list {
		if !slices.Contains(out, s) {
			out = append(out, s)
		}
	}
	return out
}

// documents encodes docs as one YAML stream that begins with header.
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

// joinLabels formats labels as a sorted list for --node-labels.
func joinLabels(labels map[string]string) string {
	var out []string
	for k, v := range labels {
		out = append(out, k+"="+v)
	}
	slices.Sort(out)
	return strings.Join(out, ",")
}

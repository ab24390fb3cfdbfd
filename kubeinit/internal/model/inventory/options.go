package inventory

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

// Options are settings of a part of Kubernetes by the names that it has for them: flags
// of kube-apiserver, or fields of KubeletConfiguration. Values are strings, whole numbers,
// booleans, lists of strings, and mappings of strings to strings.
type Options map[string]any

// kind says what the value of an option looks like.
type kind struct {
	want string
	read func(n *yaml.Node) (any, bool)
}

// option is a setting that users may choose.
type option struct {
	name string
	kind kind
	// since is the minor version that brought it, if that is younger than MinMinor.
	since int
}

var (
	numberForm    = regexp.MustCompile(`^(0|[1-9][0-9]{0,8})$`)
	percentForm   = regexp.MustCompile(`^([0-9]|[1-9][0-9]|100)$`)
	quantityForm  = regexp.MustCompile(`^[0-9]+(\.[0-9]+)?(m|k|M|G|T|P|Ki|Mi|Gi|Ti|Pi)?$`) // apimachinery/pkg/api/resource, without exponents
	thresholdForm = regexp.MustCompile(`^([0-9]+(\.[0-9]+)?%|[0-9]+(\.[0-9]+)?(k|M|G|T|Ki|Mi|Gi|Ti)?)$`)
	plainForm     = regexp.MustCompile(`^[^\x00-\x1f]+$`)
	httpsForm     = regexp.MustCompile(`^https://[^\s/]+(/\S*)?$`)
)

// scalarOf is a kind of single values.
func scalarOf(want string, read func(text string) (any, bool)) kind {
	return kind{want, func(n *yaml.Node) (any, bool) {
		if n.Kind != yaml.ScalarNode || yamldoc.IsNull(n) {
			return nil, false
		}
		return read(n.Value)
	}}
}

func formed(want string, form *regexp.Regexp) kind {
	return scalarOf(want, func(text string) (any, bool) { return text, form.MatchString(text) })
}

func wholes(want string, form *regexp.Regexp) kind {
	return scalarOf(want, func(text string) (any, bool) {
		n, err := strconv.Atoi(text)
		return n, err == nil && form.MatchString(text)
	})
}

// kubernetesDuration converts a duration with days to hours, because Kubernetes does not know days.
// It returns every other duration as written, because a changed text would change the configuration of an existing cluster.
func kubernetesDuration(text string) (string, bool) {
	d, err := textfmt.ParseDuration(text)
	if strings.Contains(text, "d") {
		text = d.String()
	}
	return text, err == nil && d >= 0
}

func matching(form *regexp.Regexp) func(text string) (string, bool) {
	return func(text string) (string, bool) { return text, form.MatchString(text) }
}

func oneOf(words ...string) kind {
	return scalarOf(strings.Join(words, " or "), func(text string) (any, bool) { return text, slices.Contains(words, text) })
}

// mapOf is a mapping whose keys are known, with values of one form.
func mapOf(want string, read func(text string) (string, bool), keys ...string) kind {
	return kind{"a mapping of " + strings.Join(keys, ", ") + " to " + want, func(n *yaml.Node) (any, bool) {
		out := map[string]string{}
		if n.Kind != yaml.MappingNode || len(n.Content) == 0 {
			return nil, false
		}
		for i := 0; i+1 < len(n.Content); i += 2 {
			k, v := n.Content[i], n.Content[i+1]
			value, ok := read(v.Value)
			if _, twice := out[k.Value]; twice || !slices.Contains(keys, k.Value) || v.Kind != yaml.ScalarNode || !ok {
				return nil, false
			}
			out[k.Value] = value
		}
		return out, true
	}}
}

var (
	words   = formed("a single-line string", plainForm)
	https   = formed("a URL that begins with https://", httpsForm)
	count   = wholes("a whole number", numberForm)
	percent = wholes("a whole number from 0 to 100", percentForm)
	span    = scalarOf("a duration with its unit, such as 10m", func(text string) (any, bool) { return kubernetesDuration(text) })
	amount  = formed("a quantity, such as 50Mi", quantityForm)
	onOff   = scalarOf("true or false", func(text string) (any, bool) { return text == "true", text == "true" || text == "false" })
	// files are read where kubeinit runs, and lie on every control plane.
	files = scalarOf("the path of a local file", func(text string) (any, bool) { return text, plainForm.MatchString(text) })
	// texts are several values, of which there may be one.
	texts = kind{"a list of strings", func(n *yaml.Node) (any, bool) {
		all := n.Content
		if n.Kind == yaml.ScalarNode && !yamldoc.IsNull(n) {
			all = []*yaml.Node{n}
		}
		var out []string
		for _, item := range all {
			if item.Kind != yaml.ScalarNode || !plainForm.MatchString(item.Value) {
				return nil, false
			}
			out = append(out, item.Value)
		}
		return out, n.Kind != yaml.MappingNode && len(out) > 0
	}}
	reserved   = mapOf("quantities", matching(quantityForm), "cpu", "memory", "ephemeral-storage", "pid")
	signals    = []string{"memory.available", "nodefs.available", "nodefs.inodesFree", "imagefs.available", "imagefs.inodesFree", "containerfs.available", "containerfs.inodesFree", "pid.available"}
	thresholds = mapOf("quantities or percentages", matching(thresholdForm), signals...)
	spans      = mapOf("durations", kubernetesDuration, signals...)
)

// apiServerOptions are flags of kube-apiserver (k8s.io/apiserver/pkg/server/options and pkg/kubeapiserver/options)
// that neither kubeadm nor other inventory keys set. They are the same from 1.34 to 1.37, but for those with a
// version.
var apiServerOptions = []option{
	{name: "oidc-issuer-url", kind: https}, {name: "oidc-client-id", kind: words}, {name: "oidc-ca-file", kind: files},
	{name: "oidc-username-claim", kind: words}, {name: "oidc-username-prefix", kind: words}, {name: "oidc-groups-claim", kind: words},
	{name: "oidc-groups-prefix", kind: words}, {name: "oidc-required-claim", kind: texts}, {name: "oidc-signing-algs", kind: words},
	{name: "authentication-config", kind: files}, {name: "authentication-token-webhook-config-file", kind: files},
	{name: "audit-policy-file", kind: files}, {name: "audit-log-maxage", kind: count}, {name: "audit-log-maxbackup", kind: count},
	{name: "audit-log-maxsize", kind: count}, {name: "audit-log-format", kind: oneOf("json", "legacy")}, {name: "audit-log-compress", kind: onOff},
	{name: "audit-webhook-config-file", kind: files},
	{name: "admission-control-config-file", kind: files}, {name: "enable-admission-plugins", kind: words}, {name: "disable-admission-plugins", kind: words},
	{name: "event-ttl", kind: span}, {name: "request-timeout", kind: span}, {name: "goaway-chance", kind: words},
	{name: "max-requests-inflight", kind: count}, {name: "max-mutating-requests-inflight", kind: count},
	{name: "service-node-port-range", kind: words}, {name: "service-account-max-token-expiration", kind: span},
	{name: "tls-min-version", kind: oneOf("VersionTLS12", "VersionTLS13")}, {name: "tls-cipher-suites", kind: words}, {name: "tls-curve-preferences", kind: words, since: 36},
	{name: "feature-gates", kind: words}, {name: "runtime-config", kind: words}, {name: "profiling", kind: onOff},
}

// kubeletOptions are fields of KubeletConfiguration (k8s.io/kubelet/config/v1beta1) that a
// node takes over by a restart of its kubelet, with its pods running on.
var kubeletOptions = []option{
	{name: "maxPods", kind: count}, {name: "podsPerCore", kind: count}, {name: "podPidsLimit", kind: count},
	{name: "evictionHard", kind: thresholds}, {name: "evictionSoft", kind: thresholds}, {name: "evictionSoftGracePeriod", kind: spans},
	{name: "evictionMinimumReclaim", kind: thresholds}, {name: "evictionMaxPodGracePeriod", kind: count}, {name: "evictionPressureTransitionPeriod", kind: span},
	{name: "mergeDefaultEvictionSettings", kind: onOff},
	{name: "systemReserved", kind: reserved}, {name: "kubeReserved", kind: reserved},
	{name: "imageGCHighThresholdPercent", kind: percent}, {name: "imageGCLowThresholdPercent", kind: percent},
	{name: "imageMinimumGCAge", kind: span}, {name: "imageMaximumGCAge", kind: span},
	{name: "containerLogMaxSize", kind: amount}, {name: "containerLogMaxFiles", kind: count},
	{name: "serializeImagePulls", kind: onOff}, {name: "maxParallelImagePulls", kind: count}, {name: "registryPullQPS", kind: count}, {name: "registryBurst", kind: count},
	{name: "shutdownGracePeriod", kind: span}, {name: "shutdownGracePeriodCriticalPods", kind: span},
	{name: "allowedUnsafeSysctls", kind: texts}, {name: "protectKernelDefaults", kind: onOff}, {name: "seccompDefault", kind: onOff},
	{name: "eventRecordQPS", kind: count}, {name: "eventBurst", kind: count}, {name: "kubeAPIQPS", kind: count}, {name: "kubeAPIBurst", kind: count},
	{name: "streamingConnectionIdleTimeout", kind: span}, {name: "tlsMinVersion", kind: oneOf("VersionTLS12", "VersionTLS13")},
	{name: "tlsCurvePreferences", kind: texts, since: 36},
}

// elsewhere maps settings that users may look for here to the alternative.
var elsewhere = map[string]string{
	"default-not-ready-toleration-seconds": "workerLatency", "default-unreachable-toleration-seconds": "workerLatency",
	"service-cluster-ip-range": "serviceSubnet", "audit-log-path": "nothing: it is " + AuditLog, "anonymous-auth": "authentication-config with a file that sets it",
	"encryption-provider-config": "encryptSecrets: true beside apiServer", "authorization-mode": "nothing: kubeadm sets Node,RBAC",
	"advertise-address": "nodeIP at the host", "etcd-servers": "nothing: kubeadm sets it", "tls-cert-file": "externalNames, for more names in the certificate",
	"basic-auth-file": "OIDC: Kubernetes 1.19 removed it", "insecure-port": "nothing: Kubernetes 1.24 removed it", "insecure-bind-address": "nothing: Kubernetes 1.24 removed it",
	"admission-control": "enable-admission-plugins: it is deprecated", "experimental-encryption-provider-config": "encryptSecrets: true beside apiServer",
	"enable-swagger-ui": "nothing: Kubernetes 1.20 removed it", "service-account-api-audiences": "nothing: Kubernetes 1.25 removed it",
	"cgroupDriver": "nothing: it is systemd", "failSwapOn": "swap that is off", "nodeStatusUpdateFrequency": "workerLatency", "failCgroupV1": "allowCgroupV1",
	"resolvConf": "nothing: each host has its own", "clusterDNS": "nothing: kubeadm sets it", "clusterDomain": "dnsDomain", "staticPodPath": "nothing: kubeadm sets it",
	"cpuManagerPolicy": "nothing: it needs a drained node and its cpu_manager_state removed", "memoryManagerPolicy": "nothing: it needs a drained node and its memory_manager_state removed",
	"serverTLSBootstrap": "nothing: kubeinit signs the serving certificates", "readOnlyPort": "nothing: the port has no authentication",
	"dynamicKubeletConfigDir": "nothing: Kubernetes 1.24 removed it", "nodeLabels": "labels at the host", "registerWithTaints": "taints at the host",
}

// AuditLog is where API servers write what the audit policy wants, on each control plane.
const AuditLog = "/var/log/kubernetes/audit/audit.log"

// APIServerFile says whether an option of an API server is a file that is read here.
func APIServerFile(name string) bool { return isFile(apiServerOptions, name) }

func isFile(table []option, name string) bool {
	return slices.ContainsFunc(table, func(o option) bool { return o.name == name && o.kind.want == files.want })
}

// APIServerOptions are the names of all flags that Cluster.APIServer may have, and
// KubeletOptions those of all fields of Cluster.Kubelet.
func APIServerOptions() []string { return optionNames(apiServerOptions) }

// KubeletOptions is like APIServerOptions.
func KubeletOptions() []string { return optionNames(kubeletOptions) }

func optionNames(table []option) []string {
	out := make([]string, len(table))
	for i, o := range table {
		out[i] = o.name
	}
	return out
}

// options reads a mapping of options. What it returns is never nil: an empty one takes
// all of them back.
func (p *parser) options(table []option, out *Options) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		p.Declare(func() *yamldoc.Schema { return optionsSchema(table) })
		*out = Options{}
		if n.Kind != yaml.MappingNode && !yamldoc.IsNull(n) {
			p.Fault(field, yamldoc.Describe(n), "lines such as \""+table[0].name+": …\" below it")
			return
		}
		for i := 0; i+1 < len(n.Content); i += 2 {
			k, value := n.Content[i], n.Content[i+1]
			path := yamldoc.Join(field, yamldoc.Short(k.Value))
			_, twice := (*out)[k.Value]
			p.Place(path, k.Line)
			at := slices.IndexFunc(table, func(o option) bool { return o.name == k.Value })
			if at < 0 {
				want := cmp.Or(elsewhere[k.Value], yamldoc.Nearest(k.Value, optionNames(table), otherWords), "one of "+strings.Join(optionNames(table), ", "))
				p.Fault(path, "cannot be set here", want)
				continue
			}
			v, ok := table[at].kind.read(value)
			switch {
			case twice:
				p.Fault(path, "appears twice", "each option once")
			case !ok:
				p.Fault(path, yamldoc.Describe(value), table[at].kind.want)
			default:
				if text, isText := v.(string); isText && isFile(table, k.Value) && !filepath.IsAbs(text) {
					v = filepath.Join(filepath.Dir(p.File), text)
				}
				(*out)[k.Value] = v
			}
		}
	}
}

// nodeAddresses is how many pods can have one in a node's range of IPv4, a /24: its first
// address, its last one and the bridge's are none.
const nodeAddresses = 253

// optionsFit checks options against the version, which may stand below them, and
// against each other, as their programs would when they start.
func (p *parser) optionsFit(c *Cluster, field string) {
	minor := semver.Minor(cmp.Or(c.Version, DefaultVersion))
	for _, t := range []struct {
		key     string
		table   []option
		options Options
	}{{"apiServer", apiServerOptions, c.APIServer}, {"kubelet", kubeletOptions, c.Kubelet}} {
		for _, name := range slices.Sorted(maps.Keys(t.options)) {
			o := t.table[slices.IndexFunc(t.table, func(o option) bool { return o.name == name })]
			if o.since > minor {
				p.Fault(yamldoc.Join(yamldoc.Join(field, t.key), name), fmt.Sprintf("Kubernetes 1.%d does not know it", minor), fmt.Sprintf("version 1.%d or later, or not this option", o.since))
			}
		}
	}
	if mode := cmp.Or(c.CNI.Mode, CNIRoutes); c.NetworkPolicy && mode != CNIRoutes {
		p.Fault(yamldoc.Join(field, "networkPolicy"), "is for cni: routes, and the pod network here is "+mode, "the engine that comes with that pod network, and no networkPolicy")
	}
	if mode := cmp.Or(c.CNI.Mode, CNIRoutes); c.Testbed && mode != CNIRoutes {
		p.Fault(yamldoc.Join(field, "testbed"), "isolates tenants with cni: routes, and the pod network here is "+mode, "cni: routes, or no testbed")
	}
	six := c.PodSupernet.IsValid() && c.PodSupernet.Addr().Is6()
	if n, _ := c.Kubelet["maxPods"].(int); n > nodeAddresses && !six && cmp.Or(c.CNI.Mode, CNIRoutes) == CNIRoutes {
		p.Warn(yamldoc.Join(field, "kubelet.maxPods"), fmt.Sprintf("%d pods, and a node has %d addresses for them", n, nodeAddresses), fmt.Sprintf("%d or less", nodeAddresses))
	}
	p.apiServerFits(c.APIServer, yamldoc.Join(field, "apiServer"))
	p.kubeletFits(c.Kubelet, yamldoc.Join(field, "kubelet"))
}

func (p *parser) apiServerFits(o Options, field string) {
	oidc := func(name string) bool { return strings.HasPrefix(name, "oidc-") }
	for _, name := range slices.Sorted(maps.Keys(o)) {
		path := yamldoc.Join(field, name)
		switch {
		case oidc(name) && (o["oidc-issuer-url"] == nil || o["oidc-client-id"] == nil) && !p.Broken(field):
			p.Fault(path, "OIDC is incomplete", "oidc-issuer-url and oidc-client-id")
			return
		case oidc(name) && o["authentication-config"] != nil:
			p.Fault(path, "API servers take either flags for OIDC or authentication-config", "one of them")
			return
		case strings.HasPrefix(name, "audit-") && o["audit-policy-file"] == nil && !p.Broken(field):
			p.Fault(path, "no audit log is written without a policy", "audit-policy-file")
			return
		}
	}
	if plugins, ok := o["enable-admission-plugins"].(string); ok && !slices.Contains(strings.Split(plugins, ","), "NodeRestriction") {
		p.Fault(yamldoc.Join(field, "enable-admission-plugins"), "NodeRestriction is missing, so that each node may change all others", "NodeRestriction,"+plugins)
	}
}

func (p *parser) kubeletFits(o Options, field string) {
	number := func(name string, otherwise int) int {
		if n, ok := o[name].(int); ok {
			return n
		}
		return otherwise
	}
	if high, low := number("imageGCHighThresholdPercent", 85), number("imageGCLowThresholdPercent", 80); low >= high {
		p.Fault(yamldoc.Join(field, "imageGCHighThresholdPercent"), fmt.Sprintf("%d%% is not more than imageGCLowThresholdPercent, %d%%", high, low), "the high threshold above the low one (defaults: 85 and 80)")
	}
	if number("containerLogMaxFiles", 5) < 2 {
		p.Fault(yamldoc.Join(field, "containerLogMaxFiles"), "fewer than two files cannot be rotated", "2 or more")
	}
	if number("maxParallelImagePulls", 1) != 1 && o["serializeImagePulls"] != false {
		p.Fault(yamldoc.Join(field, "maxParallelImagePulls"), "images are pulled one after another", "serializeImagePulls: false beside it")
	}
	soft, _ := o["evictionSoft"].(map[string]string)
	grace, _ := o["evictionSoftGracePeriod"].(map[string]string)
	for _, signal := range slices.Sorted(maps.Keys(soft)) {
		if grace[signal] == "" && !p.Broken(field) {
			p.Fault(yamldoc.Join(field, "evictionSoft"), signal+" has no grace period", "evictionSoftGracePeriod with "+signal)
		}
	}
	span := func(name string) time.Duration {
		text, _ := o[name].(string)
		d, _ := time.ParseDuration(text) // 0 if there is none
		return d
	}
	if span("shutdownGracePeriodCriticalPods") > span("shutdownGracePeriod") {
		p.Fault(yamldoc.Join(field, "shutdownGracePeriodCriticalPods"), "is longer than shutdownGracePeriod, of which it is a part", "a shorter one")
	}
}

package inventory

import (
	"cmp"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
)

// Options are settings of a Kubernetes component under the component's own names: flags of kube-apiserver, or fields
// of KubeletConfiguration. Values are strings, whole numbers, booleans, lists of strings, and mappings of strings to
// strings.
//
// The inventory accepts only the options in the tables apiServerOptions and kubeletOptions, and checks the type of each
// value. So a mistake is found when the file is read, and not when a component fails to start.
type Options map[string]any

// valueKind is the type of an option's value.
type valueKind struct {
	want string                         // describes a valid value, for faults and for the JSON schema
	read func(n *yaml.Node) (any, bool) // returns the value, and whether it is valid
}

// option is a setting that the inventory may contain. The tables apiServerOptions and kubeletOptions list all of them.
type option struct {
	name string
	kind valueKind
	// since is the minor version of Kubernetes that introduced the option; 0 if MinMinor already has the option.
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

// scalarOf returns the kind of a YAML scalar whose text read converts and validates.
func scalarOf(want string, read func(text string) (any, bool)) valueKind {
	return valueKind{want, func(n *yaml.Node) (any, bool) {
		if n.Kind != yaml.ScalarNode || yamldoc.IsNull(n) {
			return nil, false
		}
		return read(n.Value)
	}}
}

// stringMatching returns the kind of a string that matches form.
func stringMatching(want string, form *regexp.Regexp) valueKind {
	return scalarOf(want, func(text string) (any, bool) { return text, form.MatchString(text) })
}

// intMatching returns the kind of an integer whose text matches form.
func intMatching(want string, form *regexp.Regexp) valueKind {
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

// matching returns a reader for mapOf that accepts the values which match form.
func matching(form *regexp.Regexp) func(text string) (string, bool) {
	return func(text string) (string, bool) { return text, form.MatchString(text) }
}

func oneOf(words ...string) valueKind {
	return scalarOf(strings.Join(words, " or "), func(text string) (any, bool) { return text, slices.Contains(words, text) })
}

// mapOf returns the kind of a non-empty mapping. Each key must be one of keys, and read must accept each value.
func mapOf(want string, read func(text string) (string, bool), keys ...string) valueKind {
	return valueKind{"a mapping of " + strings.Join(keys, ", ") + " to " + want, func(n *yaml.Node) (any, bool) {
		out := map[string]string{}
		if n.Kind != yaml.MappingNode || len(n.Content) == 0 {
			return nil, false
		}
		for i := 0; i+1 < len(n.Content); i += 2 { // keys and values alternate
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

// These are the kinds that the tables of options use.
var (
	stringKind   = stringMatching("a single-line string", plainForm)
	urlKind      = stringMatching("a URL that begins with https://", httpsForm)
	intKind      = intMatching("a whole number", numberForm)
	percentKind  = intMatching("a whole number from 0 to 100", percentForm)
	durationKind = scalarOf("a duration with its unit, such as 10m", func(text string) (any, bool) { return kubernetesDuration(text) })
	quantityKind = stringMatching("a quantity, such as 50Mi", quantityForm)
	boolKind     = scalarOf("true or false", func(text string) (any, bool) { return text == "true", text == "true" || text == "false" })
	// fileKind is a file that kubeinit reads on the workstation and copies to every control plane.
	fileKind = scalarOf("the path of a local file", func(text string) (any, bool) { return text, plainForm.MatchString(text) })
	// stringListKind is a list of strings. A single string counts as a list of one.
	stringListKind = valueKind{"a list of strings", func(n *yaml.Node) (any, bool) {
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
	resourcesKind   = mapOf("quantities", matching(quantityForm), "cpu", "memory", "ephemeral-storage", "pid")
	evictionSignals = []string{
		"memory.available", "nodefs.available", "nodefs.inodesFree", "imagefs.available", "imagefs.inodesFree",
		"containerfs.available", "containerfs.inodesFree", "pid.available",
	}
	thresholdsKind   = mapOf("quantities or percentages", matching(thresholdForm), evictionSignals...)
	gracePeriodsKind = mapOf("durations", kubernetesDuration, evictionSignals...)
)

// apiServerOptions are flags of kube-apiserver (k8s.io/apiserver/pkg/server/options and pkg/kubeapiserver/options)
// that neither kubeadm nor other inventory keys set. Every version from 1.34 to 1.37 has each flag, unless the entry
// sets since.
var apiServerOptions = []option{
	{name: "oidc-issuer-url", kind: urlKind},
	{name: "oidc-client-id", kind: stringKind},
	{name: "oidc-ca-file", kind: fileKind},
	{name: "oidc-username-claim", kind: stringKind},
	{name: "oidc-username-prefix", kind: stringKind},
	{name: "oidc-groups-claim", kind: stringKind},
	{name: "oidc-groups-prefix", kind: stringKind},
	{name: "oidc-required-claim", kind: stringListKind},
	{name: "oidc-signing-algs", kind: stringKind},
	{name: "authentication-config", kind: fileKind},
	{name: "authentication-token-webhook-config-file", kind: fileKind},
	{name: "audit-policy-file", kind: fileKind},
	{name: "audit-log-maxage", kind: intKind},
	{name: "audit-log-maxbackup", kind: intKind},
	{name: "audit-log-maxsize", kind: intKind},
	{name: "audit-log-format", kind: oneOf("json", "legacy")},
	{name: "audit-log-compress", kind: boolKind},
	{name: "audit-webhook-config-file", kind: fileKind},
	{name: "admission-control-config-file", kind: fileKind},
	{name: "enable-admission-plugins", kind: stringKind},
	{name: "disable-admission-plugins", kind: stringKind},
	{name: "event-ttl", kind: durationKind},
	{name: "request-timeout", kind: durationKind},
	{name: "goaway-chance", kind: stringKind},
	{name: "max-requests-inflight", kind: intKind},
	{name: "max-mutating-requests-inflight", kind: intKind},
	{name: "service-node-port-range", kind: stringKind},
	{name: "service-account-max-token-expiration", kind: durationKind},
	{name: "tls-min-version", kind: oneOf("VersionTLS12", "VersionTLS13")},
	{name: "tls-cipher-suites", kind: stringKind},
	{name: "tls-curve-preferences", kind: stringKind, since: 36},
	{name: "feature-gates", kind: stringKind},
	{name: "runtime-config", kind: stringKind},
	{name: "profiling", kind: boolKind},
}

// kubeletOptions are the fields of KubeletConfiguration (k8s.io/kubelet/config/v1beta1) for which a restart of the
// kubelet is enough. The node's pods keep running when such a field changes.
var kubeletOptions = []option{
	{name: "maxPods", kind: intKind},
	{name: "podsPerCore", kind: intKind},
	{name: "podPidsLimit", kind: intKind},
	{name: "evictionHard", kind: thresholdsKind},
	{name: "evictionSoft", kind: thresholdsKind},
	{name: "evictionSoftGracePeriod", kind: gracePeriodsKind},
	{name: "evictionMinimumReclaim", kind: thresholdsKind},
	{name: "evictionMaxPodGracePeriod", kind: intKind},
	{name: "evictionPressureTransitionPeriod", kind: durationKind},
	{name: "mergeDefaultEvictionSettings", kind: boolKind},
	{name: "systemReserved", kind: resourcesKind},
	{name: "kubeReserved", kind: resourcesKind},
	{name: "imageGCHighThresholdPercent", kind: percentKind},
	{name: "imageGCLowThresholdPercent", kind: percentKind},
	{name: "imageMinimumGCAge", kind: durationKind},
	{name: "imageMaximumGCAge", kind: durationKind},
	{name: "containerLogMaxSize", kind: quantityKind},
	{name: "containerLogMaxFiles", kind: intKind},
	{name: "serializeImagePulls", kind: boolKind},
	{name: "maxParallelImagePulls", kind: intKind},
	{name: "registryPullQPS", kind: intKind},
	{name: "registryBurst", kind: intKind},
	{name: "shutdownGracePeriod", kind: durationKind},
	{name: "shutdownGracePeriodCriticalPods", kind: durationKind},
	{name: "allowedUnsafeSysctls", kind: stringListKind},
	{name: "protectKernelDefaults", kind: boolKind},
	{name: "seccompDefault", kind: boolKind},
	{name: "eventRecordQPS", kind: intKind},
	{name: "eventBurst", kind: intKind},
	{name: "kubeAPIQPS", kind: intKind},
	{name: "kubeAPIBurst", kind: intKind},
	{name: "streamingConnectionIdleTimeout", kind: durationKind},
	{name: "tlsMinVersion", kind: oneOf("VersionTLS12", "VersionTLS13")},
	{name: "tlsCurvePreferences", kind: stringListKind, since: 36},
}

// alternatives maps settings that are not accepted as options to the advice for an operator who tries them.
var alternatives = map[string]string{
	"default-not-ready-toleration-seconds": "workerLatency", "default-unreachable-toleration-seconds": "workerLatency",
	"service-cluster-ip-range": "serviceSubnet", "audit-log-path": "nothing: it is " + AuditLog, "anonymous-auth": "authentication-config with a file that sets it",
	"encryption-provider-config": "encryptSecrets: true beside apiServer", "authorization-mode": "nothing: kubeadm sets Node,RBAC",
	"advertise-address": "nodeIP at the host", "etcd-servers": "nothing: kubeadm sets it", "tls-cert-file": "externalNames, for more names in the certificate",
	"basic-auth-file": "OIDC: Kubernetes 1.19 removed it", "insecure-port": "nothing: Kubernetes 1.24 removed it", "insecure-bind-address": "nothing: Kubernetes 1.24 removed it",
	"admission-control": "enable-admission-plugins: it is deprecated", "experimental-encryption-provider-config": "encryptSecrets: true beside apiServer",
	"enable-swagger-ui": "nothing: Kubernetes 1.20 removed it", "service-account-api-audiences": "nothing: Kubernetes 1.25 removed it",
	"cgroupDriver": "nothing: it is systemd", "failSwapOn": "nothing: it is false",
	"nodeStatusUpdateFrequency": "workerLatency", "failCgroupV1": "allowCgroupV1",
	"resolvConf": "nothing: each host has its own", "clusterDNS": "nothing: kubeadm sets it", "clusterDomain": "dnsDomain", "staticPodPath": "nothing: kubeadm sets it",
	"cpuManagerPolicy": "nothing: it needs a drained node and its cpu_manager_state removed", "memoryManagerPolicy": "nothing: it needs a drained node and its memory_manager_state removed",
	"serverTLSBootstrap": "nothing: kubeinit signs the serving certificates", "readOnlyPort": "nothing: the port has no authentication",
	"dynamicKubeletConfigDir": "nothing: Kubernetes 1.24 removed it", "nodeLabels": "labels at the host", "registerWithTaints": "taints at the host",
}

// AuditLog is the path of the API server's audit log on each control plane.
const AuditLog = "/var/log/kubernetes/audit/audit.log"

// APIServerFile reports whether the value of an API server option is the path of a file on the workstation.
func APIServerFile(name string) bool { return isFile(apiServerOptions, name) }

// isFile reports whether the named option has fileKind. It compares the descriptions, because a valueKind is not comparable.
func isFile(table []option, name string) bool {
	return slices.ContainsFunc(table, func(o option) bool { return o.name == name && o.kind.want == fileKind.want })
}

// APIServerOptions returns the names of all flags that Cluster.APIServer may have.
func APIServerOptions() []string { return optionNames(apiServerOptions) }

// KubeletOptions returns the names of all fields that Cluster.Kubelet may have.
func KubeletOptions() []string { return optionNames(kubeletOptions) }

func optionNames(table []option) []string {
	out := make([]string, len(table))
	for i, o := range table {
		out[i] = o.name
	}
	return out
}

// options reads a mapping of the options in table. The relative path of a file is resolved against the inventory's
// directory. The stored Options are never nil: an empty mapping removes all options from the cluster, whereas nil
// leaves them unchanged.
func (p *parser) options(table []option, out *Options) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		p.Declare(func() *yamldoc.Schema { return optionsSchema(table) })
		*out = Options{}
		if n.Kind != yaml.MappingNode && !yamldoc.IsNull(n) {
			p.Fault(field, yamldoc.Describe(n), "lines such as \""+table[0].name+": …\" below it")
			return
		}
		for i := 0; i+1 < len(n.Content); i += 2 { // keys and values alternate
			k, value := n.Content[i], n.Content[i+1]
			path := yamldoc.Join(field, yamldoc.Short(k.Value))
			_, twice := (*out)[k.Value]
			p.Place(path, k.Line) // records the line for faults at this path
			at := slices.IndexFunc(table, func(o option) bool { return o.name == k.Value })
			if at < 0 {
				want := cmp.Or(alternatives[k.Value], yamldoc.Nearest(k.Value, optionNames(table), otherWords),
					"one of "+strings.Join(optionNames(table), ", "))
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

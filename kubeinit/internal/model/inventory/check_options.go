package inventory

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

// podsPerNodeRange is the number of pod addresses in a node's IPv4 range, a /24. The first address, the last address and
// the address of the bridge are not available to pods.
const podsPerNodeRange = 253

// checkOptions checks the options against the version and against each other, as the components would when they start.
// It also checks the settings that depend on the pod network. It runs after the whole cluster section is read, because
// the version may follow the options in the file.
func (p *parser) checkOptions(c *Cluster, field string) {
	minor := semver.Minor(cmp.Or(c.Version, DefaultVersion))
	for _, t := range []struct {
		key     string
		table   []option
		options Options
	}{{"apiServer", apiServerOptions, c.APIServer}, {"kubelet", kubeletOptions, c.Kubelet}} {
		for _, name := range slices.Sorted(maps.Keys(t.options)) {
			o := t.table[slices.IndexFunc(t.table, func(o option) bool { return o.name == name })]
			if o.since > minor {
				p.Fault(yamldoc.Join(yamldoc.Join(field, t.key), name), fmt.Sprintf("Kubernetes 1.%d does not know it", minor),
					fmt.Sprintf("version 1.%d or later, or not this option", o.since))
			}
		}
	}
	mode := cmp.Or(c.CNI.Mode, CNIRoutes)
	if c.NetworkPolicy && mode != CNIRoutes {
		p.Fault(yamldoc.Join(field, "networkPolicy"), "is for cni: routes, and the pod network here is "+mode,
			"the engine that comes with that pod network, and no networkPolicy")
	}
	if c.Testbed && mode != CNIRoutes {
		p.Fault(yamldoc.Join(field, "testbed"), "isolates tenants with cni: routes, and the pod network here is "+mode,
			"cni: routes, or no testbed")
	}
	isIPv6 := c.PodSupernet.IsValid() && c.PodSupernet.Addr().Is6()
	if n, _ := c.Kubelet["maxPods"].(int); n > podsPerNodeRange && !isIPv6 && mode == CNIRoutes {
		p.Warn(yamldoc.Join(field, "kubelet.maxPods"), fmt.Sprintf("%d pods, and a node has %d addresses for them", n, podsPerNodeRange),
			fmt.Sprintf("%d or less", podsPerNodeRange))
	}
	p.checkAPIServerOptions(c.APIServer, yamldoc.Join(field, "apiServer"))
	p.checkKubeletOptions(c.Kubelet, yamldoc.Join(field, "kubelet"))
}

// checkAPIServerOptions checks the flags that require or exclude each other, and reports only the first such conflict.
// It also requires the admission plug-in NodeRestriction.
func (p *parser) checkAPIServerOptions(o Options, field string) {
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
	if o["oidc-signing-algs"] != nil {
		p.Warn(yamldoc.Join(field, "oidc-signing-algs"), "has no effect: a token may have any asymmetric signature by a key of the issuer",
			"no oidc-signing-algs")
	}
	if plugins, ok := o["enable-admission-plugins"].(string); ok && !slices.Contains(strings.Split(plugins, ","), "NodeRestriction") {
		p.Fault(yamldoc.Join(field, "enable-admission-plugins"), "NodeRestriction is missing, so that each node may change all others",
			"NodeRestriction,"+plugins)
	}
}

// checkKubeletOptions checks the fields that depend on each other. An omitted field counts with the kubelet's default.
func (p *parser) checkKubeletOptions(o Options, field string) {
	number := func(name string, otherwise int) int {
		if n, ok := o[name].(int); ok {
			return n
		}
		return otherwise
	}
	if high, low := number("imageGCHighThresholdPercent", 85), number("imageGCLowThresholdPercent", 80); low >= high {
		p.Fault(yamldoc.Join(field, "imageGCHighThresholdPercent"),
			fmt.Sprintf("%d%% is not more than imageGCLowThresholdPercent, %d%%", high, low),
			"the high threshold above the low one (defaults: 85 and 80)")
	}
	if number("containerLogMaxFiles", 5) < 2 {
		p.Fault(yamldoc.Join(field, "containerLogMaxFiles"), "fewer than two files cannot be rotated", "2 or more")
	}
	// serializeImagePulls counts as true unless the file sets it to false.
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
		p.Fault(yamldoc.Join(field, "shutdownGracePeriodCriticalPods"), "is longer than shutdownGracePeriod, of which it is a part",
			"a shorter one")
	}
}

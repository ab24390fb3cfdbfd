package kubeadm

import (
	"errors"
	"fmt"
	"net/netip"
	"path"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var (
	labelForm  = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)
	domainForm = regexp.MustCompile(`^(\*\.)?[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?(\.[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?)*$`)
)

// isDNSName reports whether name is a lower-case DNS name without a wildcard. domainForm alone also matches wildcards.
func isDNSName(name string) bool { return domainForm.MatchString(name) && name[0] != '*' }

// isSubnet reports whether p is a valid prefix without host bits.
func isSubnet(p netip.Prefix) bool { return p.IsValid() && p == p.Masked() }

// check returns an error that names every invalid field.
func (c Cluster) check() error {
	errs := []error{checkVersion(c.Version)}
	require := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	require(labelForm.MatchString(c.Name), "cluster name %q: want a DNS label", c.Name)
	errs = append(errs, checkEndpoint(c.Endpoint))
	for _, san := range append(append([]string{}, c.CertSANs...), c.EtcdSANs...) {
		_, err := netip.ParseAddr(san)
		require(err == nil || domainForm.MatchString(san), "name in certificates %q: want a DNS name or an address", san)
	}
	require(isSubnet(c.PodSubnet), "pod subnet %s: want a prefix without host bits", c.PodSubnet)
	require(isSubnet(c.ServiceSubnet), "service subnet %s: want a prefix without host bits", c.ServiceSubnet)
	require(!c.PodSubnet.Overlaps(c.ServiceSubnet), "pod subnet %s and service subnet %s overlap", c.PodSubnet, c.ServiceSubnet)
	if c.SecondPods.IsValid() || c.SecondServices.IsValid() { // a dual-stack cluster needs both second subnets
		for _, pair := range [][2]netip.Prefix{{c.PodSubnet, c.SecondPods}, {c.ServiceSubnet, c.SecondServices}} {
			first, second := pair[0], pair[1]
			familiesDiffer := first.Addr().Is4() != second.Addr().Is4()
			require(isSubnet(second) && familiesDiffer, "%s and %s: want prefixes without host bits, one of each family", first, second)
		}
		require(!c.SecondPods.Overlaps(c.SecondServices), "pod subnet %s and service subnet %s overlap", c.SecondPods, c.SecondServices)
	}
	require(c.DNSDomain == "" || isDNSName(c.DNSDomain), "dns domain %q: want a DNS name", c.DNSDomain)
	require(c.Heartbeat >= 0 && c.Heartbeat%time.Millisecond == 0, "etcd heartbeat %s: want whole milliseconds", c.Heartbeat)
	require(c.Election >= 0 && c.Election%time.Millisecond == 0, "etcd election timeout %s: want whole milliseconds", c.Election)
	_, known := profiles[c.WorkerLatency]
	require(known, "worker latency %q: want medium, low, default or nothing", c.WorkerLatency)
	require(c.ResolvConf == "" || path.IsAbs(c.ResolvConf), "resolver file %q: want an absolute path", c.ResolvConf)
	switch c.KubeProxy.Mode {
	case "", "nftables", "iptables": // valid
	default:
		errs = append(errs, fmt.Errorf("kube-proxy mode %q: want nftables or iptables", c.KubeProxy.Mode))
	}
	return errors.Join(errs...)
}

// checkEndpoint accepts only a DNS name with a port. It refuses an IP address.
func checkEndpoint(endpoint string) error {
	name, port, hasPort := strings.Cut(endpoint, ":")
	number, portErr := strconv.ParseUint(port, 10, 16)
	validPort := hasPort && portErr == nil && number != 0
	_, addrErr := netip.ParseAddr(name)
	isAddress := addrErr == nil
	if isAddress || !isDNSName(name) || !validPort {
		return fmt.Errorf("endpoint %q: want name:port, and a name because an address could never change", endpoint)
	}
	return nil
}

// check returns an error that names every field that is invalid for a node of c.
func (n Node) check(c Cluster) error {
	var errs []error
	if !isDNSName(n.Name) {
		errs = append(errs, fmt.Errorf("node name %q: want a DNS name in lower case", n.Name))
	}
	if a := n.Address; !a.IsValid() || a.IsUnspecified() || a.IsLoopback() || a.IsMulticast() || a.Zone() != "" || a.Is4In6() {
		errs = append(errs, fmt.Errorf("node %s: address %s: want one that others can reach", n.Name, n.Address))
	}
	hasSecond := n.Second.IsValid()
	isDualStack := c.SecondPods.IsValid()
	sameFamilyTwice := hasSecond && n.Second.Is4() == n.Address.Is4()
	if hasSecond != isDualStack || sameFamilyTwice {
		errs = append(errs, fmt.Errorf("node %s: addresses %s and %s: want one for each family of the cluster", n.Name, n.Address, n.Second))
	}
	// A node's addresses must lie outside the subnets of pods and Services. The exception is a node with InPodRange,
	// which takes its address from its own pod range.
	for _, p := range []netip.Prefix{c.PodSubnet, c.ServiceSubnet, c.SecondPods, c.SecondServices} {
		mayContainNode := n.InPodRange && p == c.PodSubnet
		for _, a := range []netip.Addr{n.Address, n.Second} {
			if p.Contains(a) && !mayContainNode {
				errs = append(errs, fmt.Errorf("node %s: address %s is inside %s of the cluster", n.Name, a, p))
			}
		}
	}
	for _, t := range n.Taints {
		switch t.Effect {
		case "NoSchedule", "PreferNoSchedule", "NoExecute": // valid
		default:
			errs = append(errs, fmt.Errorf("node %s: effect %q of taint %s: want NoSchedule, PreferNoSchedule or NoExecute", n.Name, t.Effect, t.Key))
		}
	}
	if _, administratorOnly := KubeletLabels(n.Labels); len(administratorOnly) > 0 {
		errs = append(errs, fmt.Errorf("node %s: a kubelet may not set %s itself", n.Name, joinLabels(administratorOnly)))
	}
	for k, v := range n.Labels {
		if strings.ContainsAny(k+v, ",=\" \t\n") {
			errs = append(errs, fmt.Errorf("node %s: label %q=%q has a character that labels cannot have", n.Name, k, v))
		}
	}
	return errors.Join(errs...)
}

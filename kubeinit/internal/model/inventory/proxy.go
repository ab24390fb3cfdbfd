package inventory

import (
	"net/netip"
	"strings"
)

// ProxyEnv is the environment in which a host's programs use the HTTP proxy of its site, or nil.
// The cluster's own addresses bypass the proxy. The names are in lower case, which Go, apt and
// libcurl all read.
func (i *Inventory) ProxyEnv(h *Host) []string {
	site := i.Site(h.Site)
	if site == nil || site.HTTPProxy == "" {
		return nil
	}
	c := &i.Cluster
	prefixes := []netip.Prefix{c.PodSupernet, c.SecondPods, c.ServiceSubnet, c.SecondServices}
	for _, s := range i.Sites {
		prefixes = append(prefixes, s.Prefixes...)
	}
	direct := append([]string{"localhost", "127.0.0.1", ".svc", "." + c.DNSDomain}, site.NoProxy...)
	for _, p := range prefixes {
		if p.IsValid() {
			direct = append(direct, p.String())
		}
	}
	return []string{"http_proxy=" + site.HTTPProxy, "https_proxy=" + site.HTTPProxy, "no_proxy=" + strings.Join(direct, ",")}
}

package inventory

import (
	"net/netip"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
)

// Listener is a part of Kubernetes that can answer outside the mesh. etcd never does.
type Listener string

// The values of cluster.expose.
const (
	ExposeAPI       Listener = "api"
	ExposeKubelet   Listener = "kubelet"
	ExposeNodePorts Listener = "nodePorts"
)

// Exposure lists what the nodes of sites with MeshNode serve outside the mesh. Nil means unspecified, and differs from the empty list.
type Exposure []Listener

// Listeners returns everything that can be exposed.
func Listeners() Exposure { return Exposure{ExposeAPI, ExposeKubelet, ExposeNodePorts} }

// Has reports whether a listener is exposed.
func (e Exposure) Has(l Listener) bool { return slices.Contains(e, l) }

// String returns the list in YAML, such as [api, kubelet].
func (e Exposure) String() string {
	var words []string
	for _, l := range e {
		words = append(words, string(l))
	}
	return "[" + strings.Join(words, ", ") + "]"
}

// Exposure returns Expose or its default, and never nil. By default nothing is exposed. But if the cluster has
// ExternalNames, the default exposes the API, because those names are for clients outside the mesh.
func (c *Cluster) Exposure() Exposure {
	switch {
	case c.Expose != nil:
		return c.Expose
	case len(c.ExternalNames) > 0:
		return Exposure{ExposeAPI}
	}
	return Exposure{}
}

// ExternalName returns the first of ExternalNames that is not a wildcard, or "".
func (c *Cluster) ExternalName() string {
	for _, name := range c.ExternalNames {
		if !strings.HasPrefix(name, "*.") {
			return name
		}
	}
	return ""
}

// exposure reads cluster.expose. The result is never nil, so that an empty list differs from a missing key.
func (p *parser) exposure(n *yaml.Node, field string) Exposure {
	exposed := Exposure{}
	seen := map[string]string{}
	p.List(n, field, "a list with any of "+Listeners().String()+", or []", maxNames, func(n *yaml.Node, f string) {
		var l Listener
		yamldoc.Word(&p.Reader, &l, Listeners()...)(n, f)
		if l != "" && p.Unique(seen, string(l), f, "each value once") {
			exposed = append(exposed, l)
		}
	})
	return exposed
}

// exposure warns if cluster.expose is set but has no effect, because no host is a member of the mesh.
func (c *checker) exposure() {
	if c.inv.Cluster.Expose != nil && len(c.inv.Members()) == 0 {
		c.Warn("cluster.expose", "no site has mesh: node, and nodes behind a gateway always answer in their LAN", "no expose")
	}
}

// PrivateAPIAddresses returns ExternalNames if all of them are private addresses. An exposed API then answers only there. For
// any other name the result is nil, because a provider's NAT or DNS may lead that name to any address of a control plane.
func (c *Cluster) PrivateAPIAddresses() (addresses []netip.Addr) {
	for _, name := range c.ExternalNames {
		a, err := netip.ParseAddr(name)
		if err != nil || !IsPrivate(a.Unmap()) {
			return nil
		}
		addresses = append(addresses, a.Unmap())
	}
	return addresses
}

// IsPrivate reports whether an address is private, or in the shared range of carrier-grade NAT (RFC 6598), which some VPNs use too.
func IsPrivate(a netip.Addr) bool {
	return a.IsPrivate() || netip.MustParsePrefix("100.64.0.0/10").Contains(a)
}

// Package lent handles lent nodes, which their owners install themselves, without giving SSH access to the cluster's
// operator. It has the invitation, the record that the cluster stores about such a node, and the owner's limits.
//
// An installation is split in two. The operator reserves a pod range, sets the routes and stores a Config
// in the cluster. The owner runs kubeinit's usual steps on the server, from that Config.
//
// A lent node is either in the LAN of a site with gateways, or joins the mesh itself (InMesh) by running meshd.
package lent

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"regexp"
	"slices"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// Label has the value "true" on lent nodes.
const Label = kubeobj.LentLabel

// format is the version of the JSON forms of this package.
const format = 1

// Config is what a lent node knows of its cluster: an inventory and decisions that are reduced to the
// node itself and the hosts that it talks to. It has no secret and no SSH setting.
type Config struct {
	Format    int                 `json:"format"`
	Name      string              `json:"name"`
	Inventory inventory.Inventory `json:"inventory"`
	Decisions plan.Decisions      `json:"decisions"`
}

// NewConfig returns the Config of the named node of d.Lent. The node's site must be in inv.
func NewConfig(inv *inventory.Inventory, d plan.Decisions, name string) Config {
	n := d.Lent[name]
	site := inv.Site(n.Site)
	self := inventory.Host{Name: name, Site: n.Site, NodeIP: n.Address, Roles: []inventory.Role{inventory.Worker}}
	labels := plan.SiteLabels(site)
	labels[Label] = "true"

	// view is the reduced inventory. It has the ranges of all sites, but the other settings only of the node's own site.
	view := inventory.Inventory{Cluster: inv.Cluster}
	view.Cluster.APIServer = nil
	view.Cluster.Kubelet = nil
	view.Cluster.Bundle = ""
	view.Cluster.ExternalNames = nil
	view.Cluster.Backup = nil
	blocks := maps.Clone(d.PodBlocks)               // the pod blocks of all sites
	ranges := map[string]netip.Prefix{name: n.Pods} // the pod ranges only of this node and of the control planes
	for _, s := range inv.Sites {
		view.Sites = append(view.Sites, inventory.Site{Name: s.Name, Prefixes: s.Prefixes, Mesh: s.Mesh})
	}
	if n.InMesh() { // the node forms a site of its own, whose pod block is the node's pod range
		self.Site = "lent/" + name
		view.Sites = append(view.Sites, inventory.Site{Name: self.Site, Mesh: inventory.MeshNode})
		blocks[self.Site] = n.Pods
	}
	own := view.Site(self.Site)
	own.HTTPProxy, own.NoProxy = site.HTTPProxy, site.NoProxy
	if !n.InMesh() {
		own.Gateways, own.NextHop = site.Gateways, site.NextHop
	}
	// The node needs to know neither the workers nor the gateways of other sites.
	for _, h := range inv.Hosts {
		roles := slices.DeleteFunc(slices.Clone(h.Roles), func(r inventory.Role) bool {
			foreignGateway := r == inventory.Gateway && !slices.Contains(own.Gateways, h.Name)
			return r == inventory.Worker || foreignGateway
		})
		if len(roles) > 0 {
			view.Hosts = append(view.Hosts, inventory.Host{Name: h.Name, Site: h.Site, NodeIP: h.NodeIP, Roles: roles})
		}
		if h.Is(inventory.ControlPlane) {
			ranges[h.Name] = d.NodeRanges[h.Name]
		}
	}
	view.Hosts = append(view.Hosts, self)

	// d is a copy, so this reduces the decisions only for the Config.
	d.InventoryHash = ""
	d.CertSANs, d.NodeAddresses, d.MemberRanges = nil, nil, nil
	d.PodBlocks, d.NodeRanges = blocks, ranges
	d.Lent = map[string]plan.LentNode{name: n}
	d.Labels = map[string]map[string]string{name: labels}
	return Config{Format: format, Name: name, Inventory: view, Decisions: d}
}

// Node returns the node's site, address and pod range.
func (c *Config) Node() plan.LentNode { return c.Decisions.Lent[c.Name] }

// Host returns the node's entry of c.Inventory.
func (c *Config) Host() *inventory.Host { return c.Inventory.Host(c.Name) }

var nameForm = regexp.MustCompile(`^[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?$`)

// CheckName rejects a name that is not a DNS label (RFC 1123).
func CheckName(name string) error {
	if !nameForm.MatchString(name) {
		return fmt.Errorf("node name %.80q: want up to 63 lower-case letters, digits and inner hyphens", name)
	}
	return nil
}

// check refuses a Config from which no steps can be made.
func (c *Config) check() error {
	if c.Format != format {
		return fmt.Errorf("format %d; this kubeinit knows format %d", c.Format, format)
	}
	if err := errors.Join(CheckName(c.Name), c.Decisions.Check()); err != nil {
		return err
	}
	inv, self := &c.Inventory, c.Host()
	hasAddress := self != nil && self.NodeIP.IsValid() && self.NodeIP == c.Node().Address
	switch {
	case !hasAddress || !slices.Equal(self.Roles, []inventory.Role{inventory.Worker}):
		return fmt.Errorf("%s is not described as a lent worker", c.Name)
	case !nameForm.MatchString(inv.Cluster.Name) || len(inv.With(inventory.ControlPlane)) == 0:
		return errors.New("the cluster's name or its control planes are missing")
	case inv.Cluster.Endpoint == inventory.EndpointHAProxy && len(inv.With(inventory.LoadBalancer)) == 0:
		return errors.New("the load balancer is missing")
	}
	for _, s := range inv.Sites {
		if slices.ContainsFunc(s.Gateways, func(name string) bool { return inv.Host(name) == nil }) {
			return fmt.Errorf("a gateway of site %.80q is missing", s.Name)
		}
	}
	return nil
}

// decode parses JSON as a T, which is a Config or contains a Config. config returns that Config, and decode checks it.
// Unknown fields are ignored: the owner's kubeinit may be older than the operator's.
func decode[T any](text []byte, config func(*T) *Config) (*T, error) {
	v := new(T)
	if err := json.Unmarshal(text, v); err != nil {
		return nil, err
	}
	return v, config(v).check()
}

func decodeConfig(text string) (*Config, error) {
	return decode([]byte(text), func(c *Config) *Config { return c })
}

func encode[T any](v T) []byte {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err) // the types of this package always marshal
	}
	return text
}

package isolation

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"os"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// NamespacePrefix begins the name of every tenant's namespace. A CNI plug-in learns only the name of a pod's namespace, so
// the name must identify a tenant.
const NamespacePrefix = "tenant-"

// Config is the content of ConfigFile.
type Config struct {
	Node     string `json:"node"`     // the name of this node
	Endpoint string `json:"endpoint"` // NAME:PORT of the API
	// Pods and Services are the cluster's ranges. The range of the primary address family comes first.
	Pods     []netip.Prefix `json:"pods"`
	Services []netip.Prefix `json:"services"`
	// LANs are the prefixes of all sites. Tenants can reach only the parts that are in Allowed.
	LANs    []netip.Prefix `json:"lans,omitempty"`
	Allowed []netip.Prefix `json:"allowed,omitempty"`
	// Internet lets tenants reach public addresses that are neither in LANs nor on a link of this node.
	Internet bool `json:"internet,omitempty"`
}

// ConfigOf returns the configuration of a node. d has the API endpoint and the ranges that kubeinit chose for the cluster.
func ConfigOf(inv *inventory.Inventory, d plan.Decisions, node *inventory.Host) Config {
	c := Config{
		Node: node.Name, Endpoint: d.Endpoint.String(), Pods: []netip.Prefix{d.PodSupernet}, Services: []netip.Prefix{d.ServiceSubnet},
		Internet: inv.Site(node.Site).TenantInternet,
	}
	if d.Second != nil { // a dual-stack cluster
		c.Pods = append(c.Pods, d.Second.PodSupernet)
		c.Services = append(c.Services, d.Second.ServiceSubnet)
	}
	for _, s := range inv.Sites {
		c.LANs = append(c.LANs, s.Prefixes...)
		c.Allowed = append(c.Allowed, s.TenantPrefixes...)
	}
	return c
}

// JSON returns the content of ConfigFile.
func (c Config) JSON() []byte {
	text, _ := json.MarshalIndent(c, "", "  ") // strings and prefixes always marshal
	return append(text, '\n')
}

// ReadConfig reads a file that Config.JSON wrote.
func ReadConfig(file string) (c Config, err error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return c, err
	}
	if err := json.Unmarshal(text, &c); err != nil {
		return c, fmt.Errorf("%s: %w", file, err)
	}
	if len(c.Pods) == 0 || len(c.Services) == 0 {
		return c, fmt.Errorf("%s: no ranges of pods and Services", file)
	}
	return c, nil
}

package inventory

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
)

// checker looks at how the parts of an inventory fit together.
type checker struct {
	*yamldoc.Report
	inv   *Inventory
	sites map[string]*Site
	hosts map[string]int // index by name
}

// Validate checks how the parts of an inventory fit together, for one that was
// not read from a file or was changed. Parse has done the same. The error is a
// Faults whose file is "inventory"; Warnings are replaced.
func (i *Inventory) Validate() error {
	r := &yamldoc.Report{File: "inventory"}
	for n, s := range i.Sites {
		r.Place(fmt.Sprintf("sites[%d]", n), s.Line)
	}
	for n, h := range i.Hosts {
		r.Place(fmt.Sprintf("hosts[%d]", n), h.Line)
	}
	fill(i)
	check(i, r)
	i.Warnings = r.Warnings()
	return r.Err()
}

// check looks at everything that no single value can tell. Fields that have a
// fault already are left out.
func check(inv *Inventory, r *yamldoc.Report) {
	c := &checker{Report: r, inv: inv, sites: map[string]*Site{}, hosts: map[string]int{}}
	c.names()
	c.cluster()
	c.etcd()
	c.members()
	c.exposure()
	c.overlaps()
	for i := range inv.Sites {
		c.site(&inv.Sites[i], fmt.Sprintf("sites[%d]", i))
	}
	for i := range inv.Hosts {
		c.host(&inv.Hosts[i], fmt.Sprintf("hosts[%d]", i))
	}
	c.addresses()
	c.jumps()
	c.blocks()
	c.controlPlanes()
	c.loadBalancers()
}

// names collects the names of sites and hosts, and notes the doubles.
func (c *checker) names() {
	firstSite := map[string]string{}
	for i := range c.inv.Sites {
		name, field := c.inv.Sites[i].Name, fmt.Sprintf("sites[%d].name", i)
		if c.unique(firstSite, name, field, "each name once") {
			c.sites[name] = &c.inv.Sites[i]
		}
	}
	firstHost := map[string]string{}
	for i := range c.inv.Hosts {
		name, field := c.inv.Hosts[i].Name, fmt.Sprintf("hosts[%d].name", i)
		if c.unique(firstHost, name, field, "each name once") {
			c.hosts[name] = i
		}
	}
	c.atLeastOne("sites", len(c.inv.Sites), "at least one site")
	c.atLeastOne("hosts", len(c.inv.Hosts), "at least one host")
}

// unique notes a value that an earlier field has. first is kept by the caller.
func (c *checker) unique(first map[string]string, value, field, want string) bool {
	if value == "" || c.Broken(field) {
		return false
	}
	return c.Unique(first, value, field, want)
}

func (c *checker) atLeastOne(field string, n int, want string) {
	if n == 0 && !c.Broken(field) {
		c.Fault(field, "empty", want)
	}
}

// written returns the first of two fields that is set in the file, so that an error does not point at a default.
func (c *checker) written(field, other string) string {
	if c.Written(field) {
		return field
	}
	return other
}

// noHost notes a name that no host has, unless there is a host whose name could
// not be read.
func (c *checker) noHost(name, field string) {
	if !c.Wrong("hosts") && find(c.inv.Hosts, func(h *Host) bool { return h.Name == "" }) == nil {
		c.Fault(field, fmt.Sprintf("there is no host %s", name), c.suggest(name, slices.Sorted(maps.Keys(c.hosts)), "the name of a host"))
	}
}

// brokenHosts says whether a key has a fault at any host.
func (c *checker) brokenHosts(key string) bool {
	for i := range c.inv.Hosts {
		if c.Broken(fmt.Sprintf("hosts[%d].%s", i, key)) {
			return true
		}
	}
	return c.Wrong("hosts")
}

func (c *checker) suggest(name string, among []string, want string) string {
	if near := yamldoc.Nearest(name, among, otherWords); near != "" {
		return near
	}
	switch {
	case len(among) == 1:
		return among[0]
	case len(among) > 0 && len(among) <= 8:
		return "one of " + strings.Join(among, ", ")
	}
	return want
}

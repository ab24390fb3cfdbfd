package inventory

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
)

// checker validates the relations between the values of an inventory, and adds faults and warnings to the Report.
//
// Each check skips the fields that already have a fault. The package comment explains the Report's methods Wrong, Broken
// and Written, with which a check finds that out.
type checker struct {
	*yamldoc.Report
	inv   *Inventory
	sites map[string]*Site // by name
	hosts map[string]int   // the index in inv.Hosts, by name
}

// Validate fills in the defaults and checks the relations between the values, as Parse does. It is meant for an
// inventory that was built or changed in code. The error is a Faults whose file is "inventory". Validate replaces Warnings.
func (i *Inventory) Validate() error {
	r := i.newReport("inventory")
	fillDefaults(i)
	check(i, r)
	i.Warnings = r.Warnings()
	return r.Err()
}

// newReport returns an empty report that knows the lines of the sites and hosts.
func (i *Inventory) newReport(file string) *yamldoc.Report {
	r := &yamldoc.Report{File: file}
	for n, s := range i.Sites {
		r.Place(fmt.Sprintf("sites[%d]", n), s.Line)
	}
	for n, h := range i.Hosts {
		r.Place(fmt.Sprintf("hosts[%d]", n), h.Line)
	}
	return r
}

// check runs all checks that involve more than one value. The order matters, because a check skips the fields in
// which an earlier check has found a fault.
func check(inv *Inventory, r *yamldoc.Report) {
	c := &checker{Report: r, inv: inv, sites: map[string]*Site{}, hosts: map[string]int{}}
	c.indexNames()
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

// indexNames fills c.sites and c.hosts, and reports duplicate names and empty lists.
func (c *checker) indexNames() {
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

// unique reports whether value occurs for the first time, and adds a fault for a duplicate. It reports false without a
// new fault if value is empty or its field has a fault. The map first records where each value occurred first. The caller
// passes the same map, initially empty, for all values that must differ.
func (c *checker) unique(first map[string]string, value, field, want string) bool {
	if value == "" || c.Broken(field) {
		return false
	}
	return c.Unique(first, value, field, want)
}

// atLeastOne adds a fault if the list in field, which has n elements, is empty.
func (c *checker) atLeastOne(field string, n int, want string) {
	if n == 0 && !c.Broken(field) {
		c.Fault(field, "empty", want)
	}
}

// writtenOr returns field if that field is set in the file, and otherwise other, so that a fault does not point at a default.
func (c *checker) writtenOr(field, other string) string {
	if c.Written(field) {
		return field
	}
	return other
}

// unknownHost adds a fault for a field that names a host which does not exist. It adds none if the name of some host
// could not be parsed, because the field may refer to that host.
func (c *checker) unknownHost(name, field string) {
	if !c.Wrong("hosts") && find(c.inv.Hosts, func(h *Host) bool { return h.Name == "" }) == nil {
		c.Fault(field, fmt.Sprintf("there is no host %s", name), c.suggest(name, slices.Sorted(maps.Keys(c.hosts)), "the name of a host"))
	}
}

// brokenHosts reports whether the list of hosts has a fault, or the given key of any host.
func (c *checker) brokenHosts(key string) bool {
	for i := range c.inv.Hosts {
		if c.Broken(fmt.Sprintf("hosts[%d].%s", i, key)) {
			return true
		}
	}
	return c.Wrong("hosts")
}

// suggest returns the advice for an unknown name. It prefers a similar name from among, the known names. Otherwise it
// lists all known names if they are few, and returns the general advice want if they are not.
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

// Package draft proposes a first inventory for some machines. It is a pure function of what was observed on them.
//
// In a draft, every machine joins the mesh itself, and gets its node address from the mesh. So a draft needs no gateways,
// only address ranges that no machine uses yet.
package draft

import (
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Machine is what was observed on a future host.
type Machine struct {
	SSH      inventory.SSH
	Hostname string
	// Large says that the machine has the CPUs and the memory for a control plane.
	Large bool
	// Queues says that its kernel can hand packets to the NetworkPolicy engine.
	Queues bool
	// Networks are the prefixes of its addresses and routes, except default routes.
	Networks []netip.Prefix
	// Site is the same number for machines that are close together.
	Site int
}

// MaxMachines is the number of node addresses in a /24.
const MaxMachines = 254

// ParseTarget reads [USER@]ADDRESS[:PORT].
func ParseTarget(text string) (inventory.SSH, error) {
	user, where, hasUser := strings.Cut(text, "@")
	if !hasUser {
		user, where = inventory.DefaultUser, text
	}
	s, ok := inventory.ParseJump(user + "@" + where)
	if !ok {
		return s, fmt.Errorf("%q: want [USER@]ADDRESS[:PORT], such as ubuntu@203.0.113.10", text)
	}
	s.UserOmitted = !hasUser
	s.PortOmitted = s.Address == where // no ":PORT" was cut off
	s.Sudo = s.User != inventory.DefaultUser
	return s, nil
}

// IsAlias reports whether an SSH address may be a host alias of ssh_config, which only the workstation can resolve.
// An address without a dot or a colon is neither an IP address nor a full DNS name.
func IsAlias(address string) bool { return !strings.ContainsAny(address, ".:") }

// Draft is a proposed inventory.
type Draft struct {
	name                  string
	hosts                 []inventory.Host
	sites                 []string // the names of the sites
	podSupernet, services netip.Prefix
	// NoQueues are the hosts that keep the cluster from enforcing NetworkPolicies; see Machine.Queues.
	NoQueues []string
	// APIs are the addresses at which the workstation reaches the control planes, as far as they are known.
	APIs []string
	// BackupKey is the age public key to which scheduled backups are encrypted. Without it, the inventory has none.
	BackupKey string
}

// These are the candidate ranges for nodes, pods and Services, best first. No range of one list overlaps a range of
// another list, so the three choices are independent. The default networks of Google Cloud fill 10.128.0.0/9.
var (
	nodeRanges    = prefixes("10.77.0.0/24", "10.78.0.0/24", "172.27.77.0/24", "192.168.77.0/24")
	podRanges     = append([]netip.Prefix{inventory.DefaultPodSupernet()}, prefixes("172.20.0.0/14", "10.128.0.0/14")...)
	serviceRanges = append([]netip.Prefix{inventory.DefaultServiceSubnet()}, prefixes("10.97.0.0/16", "172.26.0.0/16")...)
)

func prefixes(texts ...string) (all []netip.Prefix) {
	for _, text := range texts {
		all = append(all, netip.MustParsePrefix(text))
	}
	return all
}

// free returns the first range that overlaps no network of a machine.
func free(what string, ranges []netip.Prefix, machines []Machine) (netip.Prefix, error) {
	for _, p := range ranges {
		usesRange := func(m Machine) bool { return slices.ContainsFunc(m.Networks, p.Overlaps) }
		if !slices.ContainsFunc(machines, usesRange) {
			return p, nil
		}
	}
	return netip.Prefix{}, fmt.Errorf("the machines have routes into each of %v, so no range is free for the %s", ranges, what)
}

// New chooses names, sites, addresses and roles for 1 to MaxMachines machines. The machines get consecutive node
// addresses, and their sites are named site1, site2 and so on. One or three machines become control planes, and the
// other machines become workers.
func New(cluster string, machines []Machine) (*Draft, error) {
	nodes, nodesErr := free("nodes", nodeRanges, machines)
	pods, podsErr := free("pods", podRanges, machines)
	services, servicesErr := free("Services", serviceRanges, machines)
	planes := controlPlanes(machines)
	if err := errors.Join(nodesErr, podsErr, servicesErr); err != nil {
		return nil, err
	}
	if len(planes) == 0 {
		return nil, errors.New("no machine has the 2 CPUs and 1700 MiB of memory that a control plane needs")
	}
	d := &Draft{name: cluster, podSupernet: pods, services: services}
	for _, i := range planes {
		address := strings.ToLower(machines[i].SSH.Address)
		if !IsAlias(address) && !slices.Contains(d.APIs, address) {
			d.APIs = append(d.APIs, address)
		}
	}
	siteNames := map[int]string{}
	address := nodes.Addr()
	for i, name := range hostNames(machines) {
		m := machines[i]
		if siteNames[m.Site] == "" {
			siteNames[m.Site] = fmt.Sprint("site", len(d.sites)+1)
			d.sites = append(d.sites, siteNames[m.Site])
		}
		address = address.Next()
		h := inventory.Host{Name: name, Site: siteNames[m.Site], NodeIP: address, SSH: m.SSH}
		isPlane := slices.Contains(planes, i)
		if isPlane {
			h.Roles = append(h.Roles, inventory.ControlPlane)
		}
		if !isPlane || len(machines)-len(planes) < minWorkers {
			h.Roles = append(h.Roles, inventory.Worker)
		}
		if !m.Queues {
			d.NoQueues = append(d.NoQueues, name)
		}
		d.hosts = append(d.hosts, h)
	}
	return d, nil
}

// minWorkers is the number of workers with which a pod can move when its node is drained. With fewer workers, the
// control planes run pods too.
const minWorkers = 2

// controlPlanes returns the indexes of the machines that become control planes. It prefers three large machines in one
// site, so that etcd does not span sites. Otherwise it returns the first large machine, or nil if no machine is large.
func controlPlanes(machines []Machine) []int {
	var first []int
	bySite := map[int][]int{}
	for i, m := range machines {
		if !m.Large {
			continue
		}
		if first == nil {
			first = []int{i}
		}
		bySite[m.Site] = append(bySite[m.Site], i)
		if len(bySite[m.Site]) == 3 {
			return bySite[m.Site]
		}
	}
	return first
}

// label matches a DNS label that begins with a letter, so that YAML does not read the name as a number.
var label = regexp.MustCompile(`^[a-z]([a-z0-9-]{0,61}[a-z0-9])?$`)

// hostNames returns the machines' own host names if all of these names are usable and distinct. Otherwise it returns
// node1, node2 and so on.
func hostNames(machines []Machine) []string {
	var own, numbered []string
	for i, m := range machines {
		numbered = append(numbered, fmt.Sprint("node", i+1))
		name, _, _ := strings.Cut(strings.ToLower(m.Hostname), ".")
		isReserved := slices.Contains([]string{"localhost", "null"}, name) // YAML does not read null as text
		if label.MatchString(name) && !slices.Contains(own, name) && !isReserved {
			own = append(own, name)
		}
	}
	if len(own) < len(machines) {
		return numbered
	}
	return own
}

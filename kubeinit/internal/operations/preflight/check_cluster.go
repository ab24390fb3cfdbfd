package preflight

import (
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
)

// checkDuplicates reports hosts that share an identifier which must be unique: host name, machine ID, UUID or MAC address.
func (ck *checker) checkDuplicates() {
	for _, kind := range []struct {
		id        check.Check
		text, fix string
		severity  Severity
		value     func(*inventory.Host, *facts.Facts) string
	}{
		{
			check.HostnameDuplicate, "have the same host name, %s", "on all but one of them: hostnamectl set-hostname NAME", SeverityWarning,
			func(_ *inventory.Host, f *facts.Facts) string { return f.Hostname },
		}, {
			check.MachineIDDuplicate, "have the same machine ID, %s, as cloned machines do",
			"on all but one of them: rm /etc/machine-id && systemd-machine-id-setup && reboot   # unless the inventory lists one machine twice", SeverityError,
			func(_ *inventory.Host, f *facts.Facts) string { return f.MachineID },
		}, {
			check.UUIDDuplicate, "have the same hardware UUID, %s, as cloned virtual machines do",
			"give each virtual machine its own UUID in the hypervisor", SeverityWarning,
			func(_ *inventory.Host, f *facts.Facts) string { return f.UUID },
		}, {
			check.MACDuplicate, "have the same MAC address, %s",
			"give each virtual machine its own MAC address in the hypervisor", SeverityWarning, nodeMAC,
		},
	} {
		same := make(map[string][]string) // the hosts that have each value
		var order []string                // the values, in the order of their first host
		for i := range ck.inv.Hosts {
			h := &ck.inv.Hosts[i]
			f := ck.reports[h.Name].Facts
			if f == nil || !h.InCluster() {
				continue
			}
			if v := kind.value(h, f); v != "" {
				if same[v] == nil {
					order = append(order, v)
				}
				same[v] = append(same[v], h.Name)
			}
		}
		for _, v := range order {
			if hosts := same[v]; len(hosts) > 1 && !ck.areContainers(kind.id, hosts) {
				ck.add(kind.id, kind.severity, hosts, list(hosts)+" "+fmt.Sprintf(kind.text, v), kind.fix)
			}
		}
	}
}

// areContainers reports whether a duplicate is harmless, because the hosts are containers on one machine. That applies only
// to the finding uuid-duplicate. It is assumed if all nodes and load balancers share the hardware UUID, and each has its own
// machine ID.
func (ck *checker) areContainers(id check.Check, hosts []string) bool {
	if id != check.UUIDDuplicate {
		return false
	}
	seen := make(map[string]bool)
	for _, name := range hosts {
		m := ck.reports[name].Facts.MachineID
		if m == "" || seen[m] {
			return false
		}
		seen[m] = true
	}
	for i := range ck.inv.Hosts {
		h := &ck.inv.Hosts[i]
		if f := ck.reports[h.Name].Facts; f != nil && h.InCluster() && !slices.Contains(hosts, h.Name) {
			return false
		}
	}
	return true
}

// nodeMAC returns the MAC address of the interface that has the host's nodeIP, or "" if no interface has that address.
func nodeMAC(h *inventory.Host, f *facts.Facts) string {
	for _, a := range f.Addresses {
		if a.Prefix.Addr().WithZone("") == h.NodeIP {
			return f.MACs[a.Interface]
		}
	}
	return ""
}

// checkClocks reports the hosts whose clock differs from that of a reference host by more than a second.
func (ck *checker) checkClocks() {
	const limit = time.Second
	// differ returns how far the clock of b is ahead of that of a, and whether the difference certainly exceeds the limit.
	differ := func(a, b string) (time.Duration, bool) {
		p := ck.pairs[Direction{a, b}]
		if p == nil || p.Offset == nil {
			return 0, false
		}
		return *p.Offset, p.Offset.Abs()-p.OffsetError > limit
	}
	// The reference is the host whose clock agrees with the most other hosts.
	reference, most := "", -1
	for i := range ck.inv.Hosts {
		agrees := 0
		for k := range ck.inv.Hosts {
			a, b := ck.inv.Hosts[i].Name, ck.inv.Hosts[k].Name
			if p := ck.pairs[Direction{a, b}]; p != nil && p.Offset != nil {
				if _, bad := differ(a, b); !bad {
					agrees++
				}
			}
		}
		if agrees > most {
			reference, most = ck.inv.Hosts[i].Name, agrees
		}
	}
	for i := range ck.inv.Hosts {
		name := ck.inv.Hosts[i].Name
		offset, bad := differ(reference, name)
		if !bad {
			continue
		}
		direction := "ahead of"
		if offset < 0 {
			direction = "behind"
		}
		ck.add(check.ClockSkew, SeverityError, []string{name},
			fmt.Sprintf("the clock of %s is %s %s that of %s; certificates and etcd tolerate at most 1 s of clock skew", name, round(offset.Abs()), direction, reference),
			fmt.Sprintf("on %s: timedatectl set-ntp true   # or: date -s @$(ssh %s date +%%s)", name, reference))
	}
}

package hostnet

import (
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
)

// Counters returns the kernel's counters of IPv4, IPv6 and IPsec, with the names that nstat(8) gives them.
func Counters() map[string]uint64 {
	all := make(map[string]uint64)
	for _, file := range []string{"snmp", "netstat", "snmp6", "xfrm_stat"} {
		b, _ := os.ReadFile("/proc/thread-self/net/" + file) // a kernel may lack the last two
		var names []string
		for line := range strings.Lines(string(b)) {
			// snmp6 and xfrm_stat have one counter on each line. snmp and netstat have pairs of lines with the same
			// first word, such as "Ip:". A value that is not an unsigned number counts as 0.
			switch words := strings.Fields(line); {
			case len(words) < 2: // no counter
			case !strings.HasSuffix(words[0], ":"): // a name and its value
				all[words[0]], _ = strconv.ParseUint(words[1], 10, 64)
			case len(names) != len(words) || names[0] != words[0]: // a line of names precedes the line of their values
				names = words
			default: // the values for names
				for i := 1; i < len(words); i++ {
					all[strings.TrimSuffix(words[0], ":")+names[i]], _ = strconv.ParseUint(words[i], 10, 64)
				}
			}
		}
	}
	return all
}

// IPsecPolicies returns the policies that block or protect packets between two addresses, as ip xfrm policy shows them.
func IPsecPolicies(from, to netip.Addr) (found []string) {
	policies, _ := netlink.XfrmPolicyList(netlink.FAMILY_ALL) // a kernel without XFRM has none
	for _, p := range policies {
		applies := p.Dir <= netlink.XFRM_DIR_FWD && p.Ifid == 0 && contains(p.Src, from) && contains(p.Dst, to)
		blocksOrProtects := p.Action == netlink.XFRM_POLICY_BLOCK || len(p.Tmpls) > 0
		if applies && blocksOrProtects {
			found = append(found, fmt.Sprintf("src %v dst %v %v", p.Src, p.Dst, p.Dir))
		}
	}
	return found
}

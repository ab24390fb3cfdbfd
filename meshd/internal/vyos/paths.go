package vyos

import (
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/imported"
)

// A path is the list of words after "set", such as "interfaces openvpn vtun1 mode site-to-site". An operator may abbreviate
// each word, and a damaged copy may lack words. This file expands and checks a path before the reader adds it to the tree.
// It looks up the settings of a tunnel in the table of nodes.go, with nodeRuleOf and nextWords.

// topWords are the first words of a command, and interfaceWords are the words after "interfaces". The lists also have the
// words that lead to no tunnel, so that expand finds the same abbreviations ambiguous as a router does.
var (
	topWords = []string{
		"cluster", "container", "custom-attribute", "firewall", "high-availability", "interfaces", "load-balancing",
		"nat", "nat66", "netns", "pki", "policy",
		"port-forward", "protocols", "qos", "qos-policy", "service", "system", "traffic-control", "traffic-policy",
		"vpn", "vpp", "vrf", "zone-policy",
	}
	interfaceWords = []string{
		"adsl", "bonding", "bridge", "dummy", "ethernet", "geneve", "input", "ipv6-tunnel", "l2tp-client", "l2tpv3",
		"loopback", "macsec", "openvpn", "pppoe", "pptp-client", "pseudo-ethernet",
		"serial", "sstpc", "switch", "tunnel", "virtual-ethernet", "vti", "vxlan", "wireguard", "wireless", "wirelessmodem", "wwan",
	}
)

// expand completes the abbreviated words of a path, as in "set int openvpn vtun1 enc ciph aes256". It stops at the first
// word that does not lead to a setting of a tunnel. problem describes an ambiguous abbreviation, or is empty.
func expand(path []string) (full []string, problem string) {
	full = slices.Clone(path)
	// complete expands full[i] to one of the known words, and reports whether full[i] is then such a word.
	complete := func(i int, known []string) bool {
		if problem != "" || i >= len(full) {
			return false
		}
		if slices.Contains(known, full[i]) {
			return true
		}
		var fit []string
		for _, k := range known {
			if full[i] != "" && strings.HasPrefix(k, full[i]) {
				fit = append(fit, k)
			}
		}
		switch len(fit) {
		case 0:
			return false
		case 1:
			full[i] = fit[0]
			return true
		}
		problem = fmt.Sprintf("%s may be short for %s", imported.Quote(full[i]), strings.Join(fit, ", "))
		return false
	}
	if !complete(0, topWords) || full[0] != "interfaces" {
		return full, problem
	}
	if !complete(1, interfaceWords) || full[1] != "openvpn" {
		return full, problem
	}
	// full[2] is the name of the interface. The name of a setting follows, and has at most two words.
	for i := 3; i < len(full) && i < 5; i++ {
		setting := strings.Join(full[3:i], " ")
		if nodeRuleOf(setting) != nil && len(nextWords(setting)) == 0 { // full[i] is a value
			break
		}
		if !complete(i, nextWords(setting)) {
			break
		}
	}
	return full, problem
}

// misplaced reports whether a path names a tunnel at a place where VyOS has none. That happens if a word at the start of
// the path is missing, or is one too many.
func misplaced(path []string) bool {
	if len(path) == 0 {
		return false
	}
	unknownInterfaceKind := path[0] == "interfaces" && len(path) >= 2 && !slices.Contains(interfaceWords, path[1])
	if slices.Contains(topWords, path[0]) && !unknownInterfaceKind {
		return false
	}
	return slices.ContainsFunc(path, func(w string) bool { return w == "openvpn" || isInterface(w) })
}

// wantsValue reports whether a path ends with the name of a tunnel's setting that needs a value.
func wantsValue(path []string) bool {
	if len(path) < 4 || path[0] != "interfaces" || path[1] != "openvpn" {
		return false
	}
	rule := nodeRuleOf(strings.Join(path[3:], " "))
	return rule != nil && (rule.kind == oneValue || rule.kind == anyValues)
}

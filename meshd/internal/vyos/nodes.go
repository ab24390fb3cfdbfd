package vyos

import (
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/imported"
	"github.com/planetmesh/planetmesh/meshd/internal/tunnelconf"
)

// kind is what follows the words of a node.
type kind uint8

const (
	noValue   kind = iota
	oneValue       // and of two the last
	anyValues      // one or more
	subtree        // more nodes, none of which matter one by one
)

// nodeRule is what a setting of an interface openvpn means. VyOS makes options
// of openvpn of most of them, and so do we.
type nodeRule struct {
	path   string
	kind   kind
	as     string                          // the option that it becomes
	take   func(*entry, tunnelconf.Option) // for what is more than a name for an option
	refuse string
	warn   string
	fix    string
}

// nodes are the settings below "interfaces openvpn vtunN" of VyOS 1.2 to 1.5
// (interfaces_openvpn.xml.in; vyatta-openvpn for 1.2) and of EdgeOS, in the
// order in which VyOS hands them to openvpn: of two that contradict each other
// the last one holds.
var nodes = []nodeRule{
	{path: "mode", kind: oneValue},
	{path: "description", kind: oneValue},
	{path: "device-type", kind: oneValue, as: "dev-type"},
	{path: "protocol", kind: oneValue, take: (*entry).vyosProtocol},
	{path: "local-host", kind: oneValue, as: "local"},
	{path: "local-port", kind: oneValue, as: "lport"},
	{path: "remote-port", kind: oneValue, as: "rport"},
	{path: "remote-host", kind: anyValues, as: "remote"},
	{path: "local-address", kind: anyValues, take: (*entry).vyosAddress},
	{path: "remote-address", kind: anyValues, take: (*entry).vyosAddress},
	{path: "shared-secret-key-file", kind: oneValue, as: "secret"},
	{path: "shared-secret-key", kind: oneValue, take: (*entry).vyosSecret},
	{path: "persistent-tunnel", kind: noValue, as: "persist-tun"},
	{path: "use-lzo-compression", kind: noValue, as: "comp-lzo"},
	{path: "keep-alive interval", kind: oneValue, take: (*entry).vyosInterval},
	{path: "keep-alive failure-count", kind: oneValue, take: (*entry).vyosFailureCount},

	{path: "tls role", kind: oneValue, take: (*entry).vyosRole},
	{path: "tls ca-cert-file", kind: oneValue, as: "ca"},
	{path: "tls ca-certificate", kind: anyValues, take: (*entry).vyosAuthority},
	{path: "tls cert-file", kind: oneValue, as: "cert"},
	{path: "tls certificate", kind: oneValue, take: (*entry).vyosCertificate},
	{path: "tls key-file", kind: oneValue, as: "key"},
	{path: "tls peer-fingerprint", kind: anyValues, as: "peer-fingerprint"},
	{path: "tls crypt-file", kind: oneValue, as: "tls-crypt"},
	{path: "tls crypt-key", kind: oneValue, take: (*entry).vyosCryptKey},
	{path: "tls auth-file", kind: oneValue, warn: unusedAuth, fix: cryptFix},
	{path: "tls auth-key", kind: oneValue, warn: unusedAuth, fix: cryptFix},
	{path: "tls tls-version-min", kind: oneValue, as: "tls-version-min"},
	{path: "tls crl-file", kind: oneValue, as: "crl-verify"},
	{path: "tls dh-file", kind: oneValue, as: "dh"},
	{path: "tls dh-params", kind: oneValue, as: "dh"},

	{path: "encryption", kind: oneValue, take: (*entry).vyosCipher}, // 1.2 and EdgeOS
	{path: "encryption cipher", kind: oneValue, take: (*entry).vyosCipher},
	{path: "encryption data-ciphers-fallback", kind: oneValue, take: (*entry).vyosCipher},
	{path: "encryption ncp-ciphers", kind: anyValues, warn: "is for servers and clients, and not used between two ends"},
	{path: "encryption data-ciphers", kind: anyValues, warn: "is for servers and clients, and not used between two ends"},
	{path: "encryption disable-ncp", kind: noValue},
	{path: "hash", kind: oneValue, take: (*entry).vyosHash},

	{path: "authentication", kind: subtree, as: "auth-user-pass"},
	{path: "bridge-group", kind: subtree, refuse: "joins the tunnel to a bridge, which carries Ethernet; the mesh carries IP", fix: "routes in place of the bridge"},
	{path: "replace-default-route", kind: subtree, as: "redirect-gateway"},
	{path: "server", kind: subtree, warn: "is for mode server, and not used here"},
	{path: "firewall", kind: subtree, warn: "a firewall is bound to the interface", fix: "let the prefixes of the mesh pass"},
	{path: "disable", kind: noValue},
	{path: "ip", kind: subtree},
	{path: "ipv6", kind: subtree},
	{path: "ip-version", kind: oneValue},
	{path: "mirror", kind: subtree},
	{path: "offload", kind: subtree},
	{path: "policy", kind: subtree},
	{path: "redirect", kind: subtree},
	{path: "traffic-policy", kind: subtree},
	{path: "vrf", kind: subtree},

	{path: "openvpn-option", kind: anyValues, take: (*entry).vyosOption}, // last, because it stands at the end of the command line
}

const (
	unusedAuth = "is not used in site-to-site mode: the control channel is not protected, and neither will it be here"
	cryptFix   = "tls crypt-key (or crypt-file) on both ends"
)

func nodeRuleOf(path string) *nodeRule {
	i := slices.IndexFunc(nodes, func(r nodeRule) bool { return r.path == path })
	if i < 0 {
		return nil
	}
	return &nodes[i]
}

// following are the words that may follow a path below the interface.
func following(path string) []string {
	if path != "" {
		path += " "
	}
	var words []string
	for _, r := range nodes {
		if rest, ok := strings.CutPrefix(r.path, path); ok {
			word, _, _ := strings.Cut(rest, " ")
			if !slices.Contains(words, word) {
				words = append(words, word)
			}
		}
	}
	return words
}

// Words that lead to a tunnel, and their neighbours, so that short forms are
// told apart as a router does.
var (
	topWords = []string{
		"cluster", "container", "custom-attribute", "firewall", "high-availability", "interfaces", "load-balancing", "nat", "nat66", "netns", "pki", "policy",
		"port-forward", "protocols", "qos", "qos-policy", "service", "system", "traffic-control", "traffic-policy", "vpn", "vpp", "vrf", "zone-policy",
	}
	interfaceWords = []string{
		"adsl", "bonding", "bridge", "dummy", "ethernet", "geneve", "input", "ipv6-tunnel", "l2tp-client", "l2tpv3", "loopback", "macsec", "openvpn", "pppoe", "pptp-client", "pseudo-ethernet",
		"serial", "sstpc", "switch", "tunnel", "virtual-ethernet", "vti", "vxlan", "wireguard", "wireless", "wirelessmodem", "wwan",
	}
)

// expand writes short forms out ("set int openvpn vtun1 enc ciph aes256"), as
// far as they lead to a tunnel.
func expand(path []string) (full []string, problem string) {
	full = slices.Clone(path)
	word := func(i int, known []string) bool {
		if problem != "" || i >= len(full) || slices.Contains(known, full[i]) {
			return problem == "" && i < len(full)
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
	if !word(0, topWords) || full[0] != "interfaces" || !word(1, interfaceWords) || full[1] != "openvpn" {
		return full, problem
	}
	for i := 3; i < len(full) && i < 5; i++ {
		path := strings.Join(full[3:i], " ")
		if rule := nodeRuleOf(path); rule != nil && len(following(path)) == 0 {
			break
		}
		if !word(i, following(path)) {
			break
		}
	}
	return full, problem
}

// misplaced reports whether a path speaks of a tunnel where VyOS has none, because
// a word before it is missing or one too many.
func misplaced(path []string) bool {
	if len(path) == 0 || slices.Contains(topWords, path[0]) && (path[0] != "interfaces" || len(path) < 2 || slices.Contains(interfaceWords, path[1])) {
		return false
	}
	return slices.ContainsFunc(path, func(w string) bool { return w == "openvpn" || isInterface(w) })
}

// wantsValue reports whether a setting of a tunnel ends where its value should
// begin.
func wantsValue(path []string) bool {
	if len(path) < 4 || path[0] != "interfaces" || path[1] != "openvpn" {
		return false
	}
	rule := nodeRuleOf(strings.Join(path[3:], " "))
	return rule != nil && (rule.kind == oneValue || rule.kind == anyValues)
}

// visit finds the settings of the interface, by their rules, and refuses what
// has none.
func (e *entry) visit(path string, n *node, found map[*nodeRule][]tunnelconf.Option) {
	for _, word := range n.values() {
		child, name := n.children[word], strings.TrimSpace(path+" "+word)
		rule := nodeRuleOf(name)
		switch {
		case rule == nil && len(following(name)) > 0 && len(child.children) > 0:
			e.visit(name, child, found)
		case rule == nil && nodeRuleOf(path) != nil && len(child.children) == 0: // the value of a node that has others below it
			found[nodeRuleOf(path)] = append(found[nodeRuleOf(path)],
				tunnelconf.Option{Name: path, Args: []string{word}, Line: child.line, Source: path})
		case rule == nil:
			e.Refuse(child.line, "compare with the router; remove the line if the tunnel works without it",
				"%s is not a known tunnel setting", imported.Quote(name))
		case rule.kind == subtree:
			found[rule] = append(found[rule], tunnelconf.Option{Name: name, Line: child.line, Source: name})
		case len(following(name)) > 0 && len(child.children) > 0:
			e.visit(name, child, found)
		default:
			found[rule] = append(found[rule], e.valuesOf(rule, child)...)
		}
	}
}

// valuesOf are the values of a node, each as a setting.
func (e *entry) valuesOf(rule *nodeRule, n *node) []tunnelconf.Option {
	said := rule.path
	if rule.kind == noValue {
		if len(n.children) > 0 {
			e.Refuse(n.line, pasteAgain, "%s takes no value", said)
		}
		return []tunnelconf.Option{{Name: said, Line: n.line, Source: said}}
	}
	var list []tunnelconf.Option
	for _, text := range n.values() {
		v := n.children[text]
		switch more := v.values(); {
		case len(more) == 0:
		case rule.path == "local-address" && more[0] == "subnet-mask":
			e.Pass(v.children[more[0]].line, "subnet-mask of a tap device")
		default:
			e.Refuse(v.line, pasteAgain, "%s takes one value, and has %s", said, imported.Quote(text+" "+more[0]))
		}
		list = append(list, tunnelconf.Option{Name: said, Args: []string{text}, Line: v.line, Source: said})
	}
	switch {
	case len(list) == 0:
		e.Refuse(n.line, pasteAgain, "%s ends without a value", said)
	case rule.kind == oneValue:
		for _, old := range list[:len(list)-1] {
			e.Pass(old.Line, said+" is set again")
		}
		return list[len(list)-1:]
	}
	return list
}

// settings imports all that the router's configuration says of the tunnel.
func (e *entry) settings() {
	found := make(map[*nodeRule][]tunnelconf.Option)
	e.visit("", e.node, found)
	for i := range nodes {
		rule := &nodes[i]
		for _, s := range found[rule] {
			switch {
			case rule.as != "":
				s.Name = rule.as
				e.Apply(s)
			case rule.take != nil:
				rule.take(e, s)
			case rule.path != "mode" && rule.path != "description":
				e.Report(s, rule.refuse, rule.warn, rule.fix)
			}
		}
	}
}

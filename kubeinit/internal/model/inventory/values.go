package inventory

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

// Most methods in this file return a yamldoc.Read: the reader of one YAML value. The reader validates the value and
// stores it in *out, or else records a fault. p.Matched returns such a reader for a string that must pass a test.

// These patterns match the names that Kubernetes and DNS accept (RFC 1123, section 2.1; for labels, "Labels and
// Selectors" in the documentation of Kubernetes).
var (
	nameForm       = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)
	domainForm     = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?(\.[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?)*$`)
	valueForm      = regexp.MustCompile(`^([A-Za-z0-9]([A-Za-z0-9._-]{0,61}[A-Za-z0-9])?)?$`)
	repositoryForm = regexp.MustCompile(`^[a-z0-9]([a-z0-9.-]*[a-z0-9])?(:[0-9]{1,5})?(/[a-z0-9]+([._-]+[a-z0-9]+)*)*$`)
	interfaceForm  = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9._-]{0,14}$`) // IFNAMSIZ, linux/if.h
	userForm       = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9._-]{0,31}$`)
)

func (p *parser) name(out *string) yamldoc.Read {
	return p.Matched(out, wantName, nameForm.MatchString)
}

func isDomain(text string) bool { return len(text) <= 253 && domainForm.MatchString(text) }

func (p *parser) domain(out *string) yamldoc.Read {
	return p.Matched(out, "a DNS name in lower case, such as cluster.local", isDomain)
}

func (p *parser) labelValue(out *string) yamldoc.Read {
	return p.Matched(out, "at most 63 letters, digits, \"-\", \"_\" or \".\", as in the value of a label", valueForm.MatchString)
}

func (p *parser) user(out *string) yamldoc.Read {
	return p.Matched(out, "the name of a user, such as root", userForm.MatchString)
}

func (p *parser) repository(out *string) yamldoc.Read {
	return p.Matched(out, "a registry with a path and without https://, such as registry.example.org/k8s", repositoryForm.MatchString)
}

func (p *parser) text(out *string, want string) yamldoc.Read {
	return p.Matched(out, want, func(string) bool { return true })
}

// path reads the path of a file, and resolves a relative path against the inventory's directory. A path that begins
// with ~/ is not resolved; the code that opens the file expands it.
func (p *parser) path(out *string) yamldoc.Read {
	read := p.Path(out)
	return func(n *yaml.Node, field string) {
		read(n, field)
		if strings.HasPrefix(n.Value, "~/") && !p.Broken(field) {
			*out = filepath.Clean(n.Value)
		}
	}
}

// version reads a version of Kubernetes that kubeinit supports.
func (p *parser) version(out *string) yamldoc.Read {
	form := regexp.MustCompile(`^1\.([0-9]{1,3})(\.(0|[1-9][0-9]{0,2}))?$`)
	return func(n *yaml.Node, field string) {
		text, ok := p.Scalar(n, field, wantVersion)
		if !ok {
			return
		}
		if !form.MatchString(text) {
			p.Fault(field, yamldoc.Quote(text), wantVersion)
			return
		}
		switch minor := semver.Minor(text); {
		case minor < MinMinor:
			p.Fault(field, "Kubernetes "+text+" is not supported", wantVersion)
			return
		case minor > MaxMinor:
			p.Warn(field, fmt.Sprintf("this kubeinit knows Kubernetes only up to 1.%d", MaxMinor), "a newer kubeinit before you install "+text)
		}
		*out = text
	}
}

var (
	quotaForm     = regexp.MustCompile(`^([1-9][0-9]{0,5})([MG])i$`)
	directoryForm = regexp.MustCompile(`^(/[A-Za-z0-9_][A-Za-z0-9._-]*)+$`)
	// volatileForm matches the directories that a reset or a reboot empties.
	volatileForm = regexp.MustCompile(`^/(var/lib/(kubeinit|kubelet|etcd|containerd)|etc/kube(rnetes|init)|(var/)?run|tmp|dev|proc|sys)(/|$)`)
)

func isBackupDirectory(text string) bool {
	return directoryForm.MatchString(text) && !volatileForm.MatchString(text)
}

// parseQuota converts a size from 16Mi to 100Gi to bytes. A new cluster has a database of about 5 MiB.
func parseQuota(text string) (int64, error) {
	if m := quotaForm.FindStringSubmatch(text); m != nil {
		n, _ := strconv.ParseInt(m[1], 10, 64)       // the form has only digits
		n <<= map[string]int{"M": 20, "G": 30}[m[2]] // Mi is 2^20 bytes, and Gi is 2^30
		if n >= 16<<20 && n <= 100<<30 {
			return n, nil
		}
	}
	return 0, strconv.ErrRange
}

// count reads a number of conntrack entries. It stores a pointer, because 0 differs from a missing key: 0 tells
// kube-proxy to leave the kernel's value unchanged.
func (p *parser) count(out **int) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		*out = new(int)
		yamldoc.Number(&p.Reader, *out, 0, 1<<30)(n, field)
	}
}

// duration reads a positive duration with a unit, which must be a whole number of milliseconds.
func (p *parser) duration(out *time.Duration, example string) yamldoc.Read {
	want := "a duration with its unit, such as " + example
	return func(n *yaml.Node, field string) {
		text, ok := p.Scalar(n, field, want)
		if !ok {
			return
		}
		d, err := textfmt.ParseDuration(text)
		_, numberErr := strconv.Atoi(text)
		switch {
		case numberErr == nil:
			p.Fault(field, yamldoc.Short(text)+" has no unit", want)
		case err != nil, d <= 0:
			p.Fault(field, yamldoc.Quote(text), want)
		case d%time.Millisecond != 0:
			p.Fault(field, text+" is not a whole number of milliseconds", want)
		default:
			*out = d
		}
	}
}

// address reads an IP address that a host in a LAN can have.
func (p *parser) address(out *netip.Addr) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		text, ok := p.Scalar(n, field, wantAddress)
		if !ok {
			return
		}
		addr, err := netip.ParseAddr(text)
		if prefix, prefixErr := netip.ParsePrefix(text); prefixErr == nil {
			p.Fault(field, text+" is a prefix", prefix.Addr().String())
			return
		}
		if err != nil {
			p.Fault(field, yamldoc.Quote(text)+" is not an address (names are not resolved)", wantAddress)
			return
		}
		if problem := unusable(addr); problem != "" {
			p.Fault(field, text+" "+problem, wantAddress)
			return
		}
		*out = addr
	}
}

// unusable returns the reason why a host in a LAN cannot have the address, or "" if the address is usable.
func unusable(a netip.Addr) string {
	switch {
	case a.Is4In6():
		return "is an IPv4 address in IPv6 form"
	case a.Zone() != "", a.IsLinkLocalUnicast():
		return "is not reachable from another LAN"
	case a.IsUnspecified(), a.IsMulticast(), a.IsLoopback(), a == netip.AddrFrom4([4]byte{255, 255, 255, 255}):
		return "is not the address of one host"
	}
	return ""
}

// prefix reads the prefix of a LAN.
func (p *parser) prefix(out *netip.Prefix) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		prefix, ok := p.Prefix(n, field)
		switch {
		case !ok: // already reported
		case prefix.Bits() < 8:
			p.Fault(field, n.Value+" is too wide", yamldoc.WantPrefix)
		case prefix.Addr().IsLoopback(), prefix.Addr().IsLinkLocalUnicast(), prefix.Addr().IsMulticast():
			p.Fault(field, n.Value+" never leaves its host or link", yamldoc.WantPrefix)
		default:
			*out = prefix
		}
	}
}

// externalNames reads a list of IP addresses and DNS names, which may be wildcards. It normalises the addresses.
func (p *parser) externalNames(n *yaml.Node, field string) []string {
	const want = "DNS names or addresses, such as api.example.org or 203.0.113.7"
	var out []string
	seen := map[string]string{}
	p.List(n, field, "a list of "+want, maxNames, func(n *yaml.Node, f string) {
		var name string
		p.Matched(&name, want, func(text string) bool {
			addr, err := netip.ParseAddr(text)
			isAddress := err == nil && addr.Zone() == ""
			return isAddress || isDomain(strings.TrimPrefix(text, "*."))
		})(n, f)
		if addr, err := netip.ParseAddr(name); err == nil {
			name = addr.String()
		}
		if name != "" && p.Unique(seen, name, f, "each name once") {
			out = append(out, name)
		}
	})
	return out
}

// isHostAddress reports whether text can be the destination of SSH: an IP address, a DNS name or an alias of ssh_config.
func isHostAddress(text string) bool {
	if addr, err := netip.ParseAddr(text); err == nil {
		return !addr.IsUnspecified() && !addr.IsMulticast()
	}
	// An alias of ssh_config may have capitals and underscores, so replace those before the test for a DNS name.
	return isDomain(strings.ReplaceAll(strings.ToLower(text), "_", "x"))
}

func (p *parser) sshAddress(out *string) yamldoc.Read {
	return p.Matched(out, "a name or an address without port, such as 192.168.10.101 (the port has a key of its own)", isHostAddress)
}

// jump reads an SSH jump host: the name of a host in the inventory, or user@address:port.
func (p *parser) jump(out *string) yamldoc.Read {
	return p.Matched(out, wantJump, func(text string) bool {
		if !strings.Contains(text, "@") {
			return nameForm.MatchString(text)
		}
		_, ok := ParseJump(text)
		return ok
	})
}

// IsName reports whether a text can be the name of a cluster, a site or a host.
func IsName(text string) bool { return nameForm.MatchString(text) }

// ParseJump parses user@address:port, and reports whether text is valid. The port is optional and defaults to 22.
// An IPv6 address with a port must be in brackets.
func ParseJump(text string) (SSH, bool) {
	user, where, ok := strings.Cut(text, "@")
	if !ok || !userForm.MatchString(user) {
		return SSH{}, false
	}
	if isHostAddress(where) { // there is no port
		return SSH{Address: where, Port: DefaultSSHPort, User: user}, true
	}
	address, port, hasPort := strings.CutLast(where, ":")
	if !hasPort {
		return SSH{}, false
	}
	n, err := strconv.ParseUint(port, 10, 16)
	if inner, found := strings.CutPrefix(address, "["); found {
		inner, closed := strings.CutSuffix(inner, "]")
		if addr, err := netip.ParseAddr(inner); err != nil || !addr.Is6() || !closed {
			return SSH{}, false
		}
		address = inner
	} else if strings.Contains(address, ":") {
		return SSH{}, false
	}
	if err != nil || n == 0 || !isHostAddress(address) {
		return SSH{}, false
	}
	return SSH{Address: address, Port: uint16(n), User: user}, true
}

// labels reads a mapping of labels to their values.
func (p *parser) labels(n *yaml.Node, field string) map[string]string {
	const want = `lines such as "disk: ssd" below it`
	if !p.IsFreeMapping(n, want) {
		p.Fault(field, yamldoc.Describe(n), want)
		return nil
	}
	out := map[string]string{}
	for i := 0; i+1 < len(n.Content); i += 2 { // keys and values alternate
		k, v := n.Content[i], n.Content[i+1]
		path := field + "[" + yamldoc.Short(k.Value) + "]"
		p.Place(path, k.Line) // records the line for faults at this path
		_, twice := out[k.Value]
		isValidValue := v.Kind == yaml.ScalarNode && (yamldoc.IsNull(v) || valueForm.MatchString(v.Value))
		switch {
		case k.Kind != yaml.ScalarNode || !isLabelKey(k.Value):
			p.Fault(path, "not a valid label name", "letters, digits, \"-\", \"_\" or \".\", at most 63, with or without a DNS name and \"/\" before it, such as example.org/disk")
		case twice:
			p.Fault(path, "appears twice", "each label once")
		case !isValidValue:
			p.Fault(path, yamldoc.Describe(v), "at most 63 letters, digits, \"-\", \"_\" or \".\"")
		case yamldoc.IsNull(v):
			out[k.Value] = ""
		default:
			out[k.Value] = v.Value
		}
	}
	return out
}

// isLabelKey reports whether text is the key of a Kubernetes label: NAME or DOMAIN/NAME.
func isLabelKey(text string) bool {
	prefix, name, ok := strings.Cut(text, "/")
	if !ok {
		return text != "" && valueForm.MatchString(text)
	}
	return isDomain(prefix) && name != "" && valueForm.MatchString(name)
}

// taint reads key=value:Effect, as kubectl writes it.
func (p *parser) taint(n *yaml.Node, field string) (t Taint) {
	text, ok := p.Scalar(n, field, wantTaint)
	if !ok {
		return t
	}
	rest, effect, _ := strings.Cut(text, ":")
	key, value, _ := strings.Cut(rest, "=")
	switch {
	case !isLabelKey(key), !valueForm.MatchString(value), !slices.Contains([]string{"NoSchedule", "PreferNoSchedule", "NoExecute"}, effect):
		p.Fault(field, yamldoc.Quote(text), wantTaint)
	default:
		t = Taint{Key: key, Value: value, Effect: effect}
	}
	return t
}

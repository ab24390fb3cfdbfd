// Package routeset keeps the route sets of a gateway. A route set is a named addition to the configuration, which a
// program or an operator makes while meshd runs, and which persists across restarts. For example, kubeinit adds a set
// for the pod network of its site. A set has two parts:
//
//   - Prefixes that the gateway announces to the other sites, such as 10.128.0.0/18.
//   - LAN routes, which forward a part of an announced prefix to a host of the gateway's LAN, such as
//     10.128.1.0/24 via 192.168.10.101.
//
// The gateway announces the prefixes of the sets together with the prefixes of its configuration and of its attached
// routers. An attached router does not run meshd, and reaches the mesh through its own tunnel to this gateway.
//
// [Parse] reads and validates one set. [Fit] selects the sets that are compatible with each other and with the
// configuration. [Load] and [Save] read and write the state file. No function changes the mesh or the host's routes.
package routeset

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// Set is a route set.
type Set struct {
	// Name has 1 to 63 lower-case letters, digits, dots and hyphens, with a
	// letter or digit at both ends.
	Name string `json:"name"`
	// Announce are the prefixes to announce, in ascending order. They do not overlap.
	Announce []netip.Prefix `json:"announce"`
	// LAN are routes through hosts of the LANs, ascending by prefix.
	LAN []core.LANRoute `json:"lan"`
}

// Equal reports whether two sets have the same name, prefixes and routes.
func (s Set) Equal(o Set) bool {
	return s.Name == o.Name && slices.Equal(s.Announce, o.Announce) && slices.Equal(s.LAN, o.LAN)
}

// Status is a set and whether it is in effect.
type Status struct {
	Set
	// Problem is the reason why the set is not in effect. It is empty while the set is in effect.
	Problem string `json:"problem,omitempty"`
}

// The limits of route sets.
const (
	MaxSets     = 32
	MaxAnnounce = 64   // in one set; a gateway's record has room for 64 prefixes, so no set needs more
	MaxLAN      = 256  // in one set; a LAN seldom has more than 256 hosts
	MaxAllLAN   = 1024 // in all sets together; this is the limit of package overlay
	maxName     = 63
)

// Fault is the error of a set that is invalid by itself.
type Fault struct {
	Name   string
	Reason string // everything that is wrong, separated by semicolons
}

// Error names the set and says what is wrong.
func (f *Fault) Error() string { return fmt.Sprintf("route set %q: %s", f.Name, f.Reason) }

// Error is the error of a set that conflicts with the constraints or with another set.
type Error struct {
	Name string
	Err  error
}

// Error names the set.
func (e *Error) Error() string { return fmt.Sprintf("route set %s: %v", e.Name, e.Err) }

// Unwrap returns Err.
func (e *Error) Unwrap() error { return e.Err }

// ErrUnknown says that there is no set of that name.
var ErrUnknown = errors.New("no such route set")

// content is the JSON form of a set without its name. Prefixes and addresses are decoded as strings, so that an error
// can say what is wrong with each value.
type content struct {
	Announce []string `json:"announce"`
	LAN      []struct {
		Prefix string `json:"prefix"`
		Via    string `json:"via"`
	} `json:"lan"`
}

// Parse reads the set of that name from JSON:
//
//	{"announce": ["10.128.0.0/18"], "lan": [{"prefix": "10.128.1.0/24", "via": "192.168.10.101"}]}
//
// If the name or the input is invalid, the error is a *Fault.
func Parse(name string, b []byte) (Set, error) {
	if err := CheckName(name); err != nil {
		return Set{}, err
	}
	if err := checkKeys(b); err != nil {
		return Set{}, &Fault{name, inputerr.JSON(err).Error()}
	}
	var c content
	if err := json.Unmarshal(b, &c); err != nil {
		return Set{}, &Fault{name, inputerr.JSON(err).Error()}
	}
	s, faults := c.toSet(name)
	if len(faults) > 0 {
		return Set{}, &Fault{name, strings.Join(faults, "; ")}
	}
	return s, nil
}

// CheckName returns a *Fault if name is not a valid name of a set.
func CheckName(name string) error {
	alnum := func(r rune) bool { return (r >= 'a' && r <= 'z') || (r >= '0' && r <= '9') }
	forbidden := func(r rune) bool { return !alnum(r) && r != '.' && r != '-' }
	validEnds := name != "" && alnum(rune(name[0])) && alnum(rune(name[len(name)-1]))
	if !validEnds || len(name) > maxName || strings.ContainsFunc(name, forbidden) {
		return &Fault{name, fmt.Sprintf("not a name; want 1 to %d lower-case letters, digits, dots and hyphens", maxName)}
	}
	return nil
}

// toSet parses the values of c into a sorted Set. It continues after an invalid value, and returns all faults.
func (c content) toSet(name string) (Set, []string) {
	var faults []string
	fault := func(format string, args ...any) { faults = append(faults, fmt.Sprintf(format, args...)) }
	switch n, m := len(c.Announce), len(c.LAN); {
	case n+m == 0:
		return Set{}, []string{`empty; want "announce" or "lan", or delete the set`}
	case n > MaxAnnounce || m > MaxLAN:
		return Set{}, []string{fmt.Sprintf("%d prefixes to announce and %d routes; want at most %d and %d", n, m, MaxAnnounce, MaxLAN)}
	}
	s := Set{Name: name, Announce: []netip.Prefix{}, LAN: []core.LANRoute{}}
	for i, word := range c.Announce {
		p, err := parsePrefix(word)
		if err != nil {
			fault("announce[%d]: %v", i, err)
			continue
		}
		for _, q := range s.Announce {
			if q.Overlaps(p) {
				fault("announce[%d]: %v overlaps %v", i, p, q)
			}
		}
		s.Announce = append(s.Announce, p)
	}
	for i, route := range c.LAN {
		p, err := parsePrefix(route.Prefix)
		if err != nil {
			fault("lan[%d]: prefix: %v", i, err)
			continue
		}
		via, err := parseVia(route.Via, p)
		if err != nil {
			fault("lan[%d]: %v: %v", i, p, err)
			continue
		}
		if slices.ContainsFunc(s.LAN, func(r core.LANRoute) bool { return r.Prefix == p }) {
			fault("lan[%d]: %v appears twice", i, p)
		}
		s.LAN = append(s.LAN, core.LANRoute{Prefix: p, Via: via})
	}
	slices.SortFunc(s.Announce, netip.Prefix.Compare)
	slices.SortFunc(s.LAN, func(a, b core.LANRoute) int { return a.Prefix.Compare(b.Prefix) })
	return s, faults
}

func parsePrefix(word string) (netip.Prefix, error) {
	p, err := netip.ParsePrefix(word)
	switch {
	case err != nil:
		return p, fmt.Errorf("%q: want a prefix, such as 10.128.0.0/18", word)
	case p.Addr().Is4In6():
		return p, fmt.Errorf("%v: want the IPv4 prefix, not its IPv6 form", p)
	case p != p.Masked():
		return p, fmt.Errorf("%v has host bits; want %v", p, p.Masked())
	case p.Bits() == 0:
		return p, fmt.Errorf("%v is a default route; want a prefix of this site", p)
	}
	return p, nil
}

// parseVia parses the next hop of the route to p.
func parseVia(word string, p netip.Prefix) (netip.Addr, error) {
	via, err := netip.ParseAddr(word)
	switch {
	case err != nil || via.Zone() != "" || via.Is4In6() || !via.IsGlobalUnicast():
		return via, fmt.Errorf("via %q: want the address of a host of a LAN, such as 192.168.10.101", word)
	case via.Is4() != p.Addr().Is4():
		return via, fmt.Errorf("via %v: want an address of the same family", via)
	case p.Contains(via):
		return via, fmt.Errorf("via %v: the next hop is inside the prefix", via)
	}
	return via, nil
}

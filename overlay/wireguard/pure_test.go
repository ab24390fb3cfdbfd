package wireguard

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestPresence(t *testing.T) {
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	// Each second a peer that sends every 25 s until it dies, or only answers questions.
	run := func(sends time.Duration, dies, until time.Duration) (asked int, gone time.Duration) {
		var p liveness
		rx := uint64(0)
		for at := time.Duration(0); at <= until; at += time.Second {
			if at < dies && at%sends == 0 {
				rx += 32
			}
			changed, ask := p.update(rx, start.Add(at))
			if ask {
				asked++
				if at < dies {
					rx += 92
				}
			}
			if changed && !p.up {
				gone = at
			}
		}
		return asked, gone
	}
	if asked, gone := run(25*time.Second, time.Hour, time.Hour); asked != 0 || gone != 0 {
		t.Errorf("a peer with keepalives was asked %d times and gone after %v", asked, gone)
	}
	if asked, gone := run(10*time.Hour, time.Hour, time.Hour); asked == 0 || asked > 120 || gone != 0 {
		t.Errorf("a silent peer that answers was asked %d times in an hour and gone after %v", asked, gone)
	}
	dead := 10 * time.Minute
	if asked, gone := run(25*time.Second, dead, time.Hour); asked < 2 || asked > 5 || gone < dead || gone > dead+downAfter {
		t.Errorf("a dead peer was asked %d times and gone after %v", asked, gone)
	}
}

func TestKeys(t *testing.T) {
	// RFC 7748, section 6.1: Alice.
	secret, err := ParseSecret("dwdtCnMYpX08FsFyUbJmRd9ML4frwJkqsXf7pR25LCo=")
	if err != nil {
		t.Fatal(err)
	}
	if got := secret.Public().String(); got != "hSDwCYkwp1R0i33ctD73Wg2/Og0mOBr066SpjqqbTmo=" {
		t.Errorf("public key %s", got)
	}
	if text := fmt.Sprintf("%v %s %+v %x %#v", secret, secret, Peer{PresharedKey: secret}, secret, secret); strings.Contains(text, "dwdtCn") || strings.Contains(text, "77076d") || strings.Contains(text, "0x77") {
		t.Errorf("a secret is printed: %s", text)
	}
	if b, err := json.Marshal(Peer{PresharedKey: secret}); err == nil {
		t.Errorf("a secret is written: %s", b)
	}
	if again, err := ParseSecret(secret.Reveal()); err != nil || again != secret {
		t.Errorf("read again: %v, %v", again, err)
	}
	for _, text := range []string{
		"", "x", "dwdtCnMYpX08FsFyUbJmRd9ML4frwJkqsXf7pR25LCo", "dwdtCnMYpX08FsFyUbJmRd9ML4frwJkqsXf7pR25LCp=",
		"dwdtCnMYpX08FsFyUbJmRd9ML4frwJkqsXf7pR25L\no=", strings.Repeat("A", 43) + "=",
	} {
		if _, err := ParsePublicKey(text); err == nil {
			t.Errorf("%q counts as a public key", text)
		}
	}
}

// TestDifference applies what is told to a device that follows the rules of WireGuard's
// protocol, and looks for moments at which a prefix has no owner.
func TestDifference(t *testing.T) {
	one, two, three := NewPrivateKey().Public(), NewPrivateKey().Public(), NewPrivateKey().Public()
	list := func(peers ...Peer) (out []*peer) {
		for _, p := range peers {
			out = append(out, &peer{Peer: p})
		}
		return out
	}
	lan, other, host := prefixes("192.168.1.0/24"), prefixes("192.168.2.0/24"), prefixes("10.0.0.1/32")
	states := [][]*peer{
		nil,
		list(Peer{PublicKey: one, Allowed: lan}),
		list(Peer{PublicKey: one, Allowed: slices.Concat(lan, other)}, Peer{PublicKey: two, Allowed: host}),
		list(Peer{PublicKey: one, Allowed: other}, Peer{PublicKey: two, Allowed: slices.Concat(host, lan)}),
		list(Peer{PublicKey: three, Allowed: slices.Concat(host, lan, other), Keepalive: time.Second}),
		list(Peer{PublicKey: two}, Peer{PublicKey: three, Allowed: lan}),
	}
	for i, from := range states {
		for j, to := range states {
			owner := make(map[string]string)
			known := make(map[string]bool)
			for _, p := range from {
				known[fmt.Sprintf("%x", p.PublicKey[:])] = true
				for _, a := range p.Allowed {
					owner[a.String()] = fmt.Sprintf("%x", p.PublicKey[:])
				}
			}
			stays := func(prefix string) bool {
				has := func(list []*peer) bool {
					return slices.ContainsFunc(list, func(p *peer) bool { return slices.Contains(p.Allowed, netip.MustParsePrefix(prefix)) })
				}
				return has(from) && has(to)
			}
			current := ""
			for line := range strings.Lines(configChanges(from, to)) {
				key, value, _ := strings.Cut(strings.TrimSpace(line), "=")
				switch key {
				case "public_key":
					current, known[value] = value, true
				case "remove":
					delete(known, current)
					for a, o := range owner {
						if o == current {
							delete(owner, a)
							if stays(a) {
								t.Errorf("%d to %d: %s has no owner for a moment", i, j, a)
							}
						}
					}
				case "allowed_ip":
					if a, gone := strings.CutPrefix(value, "-"); !gone {
						owner[a] = current
					} else if owner[a] == current {
						delete(owner, a)
					}
				}
			}
			if len(known) != len(to) {
				t.Errorf("%d to %d: %d peers, want %d", i, j, len(known), len(to))
			}
			n := 0
			for _, p := range to {
				for _, a := range p.Allowed {
					n++
					if owner[a.String()] != fmt.Sprintf("%x", p.PublicKey[:]) {
						t.Errorf("%d to %d: %v belongs to %q", i, j, a, owner[a.String()])
					}
				}
			}
			if n != len(owner) {
				t.Errorf("%d to %d: owners %v, want %d", i, j, owner, n)
			}
		}
	}
}

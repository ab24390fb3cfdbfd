package overlay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
)

// UnreachableError says why a host of the mesh is unreachable. It matches ErrNoPath if its
// gateway is down, ErrUnknownGateway if no gateway announces the host, ErrDenied if an ACL
// denies the connection, and Err.
type UnreachableError struct {
	Host     string   // what was asked for: a name or an address
	Gateways []string // names of the gateways that should have it; none if there are none
	Reason   string   // what is wrong, in words
	Err      error    // what ended the waiting, such as context.DeadlineExceeded; may be nil

	is error
}

// Error names the host, the gateways that are down, and why.
func (e *UnreachableError) Error() string {
	text := e.Host + ": " + e.Reason
	if e.Err != nil {
		text += " (" + e.Err.Error() + ")"
	}
	return text
}

// Unwrap returns the errors that this one matches.
func (e *UnreachableError) Unwrap() []error {
	return slices.DeleteFunc([]error{e.is, e.Err}, func(err error) bool { return err == nil })
}

// Timeout reports whether the dial waited for a gateway, as in net.Error.
func (e *UnreachableError) Timeout() bool {
	return len(e.Gateways) > 0 && !errors.Is(e.is, ErrDenied) || isTimeout(e.Err)
}

// Temporary is Timeout, as in net.Error.
func (e *UnreachableError) Temporary() bool { return e.Timeout() }

// unreachable says why a host is not reached. cause ended the waiting, or is nil.
func (m *Mesh) unreachable(host string, cause error) error {
	e := &UnreachableError{Host: host, Err: cause}
	if why := m.publisher.Exclusion(); why != "" {
		e.is, e.Reason = ErrNoPath, "this gateway was "+string(why)+", and needs a new ticket and an empty store"
		return e
	}
	if m.self.Expired() {
		e.is, e.Reason = ErrNoPath, "the certificate of this gateway ended "+m.self.Certificate().NotAfter.UTC().Format(time.RFC3339)+", and no issuer has renewed it"
		return e
	}
	addr, named := m.owners(host)
	if why := m.leaves.Obstacle(named...); why != nil {
		e.is, e.Reason = ErrNoPath, why.Error()
		return e
	}
	if len(named) == 0 && m.usesExit(addr) {
		e.is, e.Reason = ErrNoPath, fmt.Sprintf("exit node %s: %s", m.reconciler.ActiveExitNode(), cmp.Or(m.exitTrouble(addr), "it is up, and the host does not answer or is not reached through an exit"))
		return e
	}
	if len(named) == 0 && !m.knowsMembers() {
		e.is, e.Reason = ErrNoPath, "this gateway does not know the host, and no other gateway has sent it the members of the mesh since its start"
		return e
	}
	if len(named) == 0 {
		e.is, e.Reason = ErrUnknownGateway, "no gateway or site of the mesh has this name"
		if addr.IsValid() {
			e.Reason = "no gateway of the mesh announces this address"
		} else if m.isAmbiguous(host) {
			e.Reason = "several other organisations use this name, another organisation has used it, or strict does not resolve it; use the ID or an address of the gateway"
		}
		return e
	}
	status := make(map[string]PeerStatus)
	for _, p := range m.peerStatuses(m.self.Now()) {
		status[p.ID] = p
	}
	var reasons []string
	active := m.activeInstead(addr)
	for _, r := range named {
		p, name := status[r.ID.String()], r.Chain.Certificate.Gateway
		e.Gateways = append(e.Gateways, name)
		trouble := p.Trouble(m.self.Now())
		switch {
		case trouble != "":
			e.is = ErrNoPath
		case addr.IsValid() && !m.routesVia(r.ID, addr):
			e.is, trouble = ErrNoPath, m.notInstalled(addr)
		case active != "":
			e.is, trouble = ErrNoPath, "it is up, and accepts the source address of this member only from "+active
		default:
			trouble = "it is up, and the host behind it does not answer"
		}
		reasons = append(reasons, fmt.Sprintf("gateway %s of site %s: %s", name, r.Chain.Certificate.Site, trouble))
	}
	e.Reason = strings.Join(reasons, "; ")
	if e.Err == nil && e.is == nil {
		e.Err = syscall.ETIMEDOUT
	}
	return e
}

// activeInstead returns the other member of this site that is active for this gateway's source address towards to, or "".
func (m *Mesh) activeInstead(to netip.Addr) string {
	self := m.reconciler.Site().Self
	i := slices.IndexFunc(self.Announced, func(p netip.Prefix) bool { return p.Addr().Is4() })
	if i < 0 || !to.Is4() { // the source of IPv6 packets is the overlay address
		return ""
	}
	if active := m.site.Active(self.Announced[i]); active != self.Name {
		return active
	}
	return ""
}

// notInstalled says why an address of a gateway that is up is not reached.
func (m *Mesh) notInstalled(addr netip.Addr) string {
	desired := m.reconciler.Desired()
	for _, r := range desired.Refused {
		if r.Prefix.Contains(addr) {
			return fmt.Sprintf("its route %v is not installed here: %s", r.Prefix, r.Reason)
		}
	}
	for _, c := range desired.Conflicts {
		if c.Prefix.Contains(addr) {
			return fmt.Sprintf("%v belongs to %s: %s", c.Prefix, c.Winner, c.Reason)
		}
	}
	for _, s := range desired.Standby {
		if _, routed := m.reconciler.PeerFor(addr); !routed && s.Prefix.Contains(addr) {
			return fmt.Sprintf("its route %v is not installed here: %s", s.Prefix, s.Why)
		}
	}
	return "it is up, and another gateway is active for the address"
}

// denied returns an *UnreachableError if an ACL is known to deny TCP connections to an address of host, else nil.
func (m *Mesh) denied(ctx context.Context, host string, to netip.AddrPort) error {
	from := m.source(to.Addr().Is4())
	v, denied := m.acl.Denial(ctx, peerapi.Flow{From: from, To: to.Addr(), Protocol: "tcp", Port: to.Port()})
	if !denied {
		return nil
	}
	if v.Line > 0 {
		v.Rule = fmt.Sprintf("line %d: %s", v.Line, v.Rule)
	}
	return &UnreachableError{
		Host: host, Gateways: []string{v.Gateway}, is: ErrDenied,
		Reason: fmt.Sprintf("the ACL of %s at gateway %s denies TCP port %d from %v: %.300q", v.Organisation, v.Gateway, to.Port(), from, v.Rule),
	}
}

package core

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

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// UnreachableError says why a host of the mesh is unreachable. With errors.Is, it matches ErrNoPath if the host's gateway
// is down, ErrUnknownGateway if no gateway announces the host, and ErrDenied if an ACL denies the connection. It also
// matches Err.
type UnreachableError struct {
	Host     string   // what was asked for: a name or an address
	Gateways []string // names of the gateways that should have the host; empty if there are none
	Reason   string   // what is wrong, in words
	Err      error    // what ended the waiting, such as context.DeadlineExceeded; may be nil

	sentinel error // ErrNoPath, ErrUnknownGateway or ErrDenied; nil if the gateways are up and only the host is silent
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
	return slices.DeleteFunc([]error{e.sentinel, e.Err}, func(err error) bool { return err == nil })
}

// Timeout reports whether the dial waited for a gateway, as in net.Error.
func (e *UnreachableError) Timeout() bool {
	waitedForGateway := len(e.Gateways) > 0 && !errors.Is(e.sentinel, ErrDenied)
	return waitedForGateway || isTimeout(e.Err)
}

// Temporary is Timeout, as in net.Error.
func (e *UnreachableError) Temporary() bool { return e.Timeout() }

// unreachableError says why a host is not reached. cause is the error that ended the wait, or nil. The first reason that
// applies is reported, in this order:
//
//  1. This gateway is not a member any more, or its certificate has expired.
//  2. One end is a leaf, and no session can be opened.
//  3. The host belongs to known gateways or to the exit node, whose state then explains the failure.
//  4. No known member has the host.
func (m *Mesh) unreachableError(host string, cause error) error {
	because := func(sentinel error, reason string) error {
		return &UnreachableError{Host: host, Reason: reason, Err: cause, sentinel: sentinel}
	}
	if why := m.publisher.Exclusion(); why != "" {
		return because(ErrNoPath, "this gateway was "+string(why)+", and needs a new ticket and an empty store")
	}
	if m.self.Expired() {
		notAfter := m.self.Certificate().NotAfter.UTC().Format(time.RFC3339)
		return because(ErrNoPath, "the certificate of this gateway ended "+notAfter+", and no issuer has renewed it")
	}
	addr, owners := m.owners(host)
	if why := m.leaves.SessionError(owners...); why != nil {
		return because(ErrNoPath, why.Error())
	}
	switch {
	case len(owners) > 0:
		return m.explainGateways(host, addr, owners, cause)
	case m.usesExit(addr):
		exit := m.reconciler.ActiveExitNode()
		trouble := cmp.Or(m.exitTrouble(addr), "it is up, and the host does not answer or is not reached through an exit")
		return because(ErrNoPath, fmt.Sprintf("exit node %s: %s", exit, trouble))
	case !m.knowsMembers():
		return because(ErrNoPath, "this gateway does not know the host, and no other gateway has sent it the members of the mesh since its start")
	case addr.IsValid():
		return because(ErrUnknownGateway, "no gateway of the mesh announces this address")
	case m.isAmbiguous(host):
		return because(ErrUnknownGateway,
			"several other organisations use this name, another organisation has used it, or strict does not resolve it; "+
				"use the ID or an address of the gateway")
	}
	return because(ErrUnknownGateway, "no gateway or site of the mesh has this name")
}

// explainGateways is unreachableError for a host that belongs to known gateways. The error gives a reason for each of
// these gateways. addr is the zero Addr if host is a name.
func (m *Mesh) explainGateways(host string, addr netip.Addr, gateways []*record.Record, cause error) error {
	e := &UnreachableError{Host: host, Err: cause}
	status := make(map[string]PeerStatus)
	for _, p := range m.peerStatuses(m.self.Now()) {
		status[p.ID] = p
	}
	var reasons []string
	otherActive := m.otherActiveMember(addr)
	for _, r := range gateways {
		name := r.Chain.Certificate.Gateway
		e.Gateways = append(e.Gateways, name)
		trouble := status[r.ID.String()].Trouble(m.self.Now())
		switch {
		case trouble != "":
			e.sentinel = ErrNoPath
		case addr.IsValid() && !m.routesVia(r.ID, addr): // the gateway is up, but the packets do not go to it
			e.sentinel = ErrNoPath
			trouble = m.whyNotRouted(addr)
		case otherActive != "": // the packets reach the gateway, which drops them for their source address
			e.sentinel = ErrNoPath
			trouble = "it is up, and accepts the source address of this member only from " + otherActive
		default:
			trouble = "it is up, and the host behind it does not answer"
		}
		reasons = append(reasons, fmt.Sprintf("gateway %s of site %s: %s", name, r.Chain.Certificate.Site, trouble))
	}
	e.Reason = strings.Join(reasons, "; ")
	if e.Err == nil && e.sentinel == nil { // the mesh works, and only the host is silent
		e.Err = syscall.ETIMEDOUT
	}
	return e
}

// otherActiveMember detects that peers drop this gateway's packets for the destination to. The source of its IPv4
// packets lies in its first announced IPv4 prefix. If several members of the site announce that prefix, peers accept the
// source only from the active member. otherActiveMember returns the name of that member, or "" unless it is another member.
func (m *Mesh) otherActiveMember(to netip.Addr) string {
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

// whyNotRouted says why the device does not send packets for addr to a gateway that has the address and is up.
func (m *Mesh) whyNotRouted(addr netip.Addr) string {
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
	// Standby has the valid announcements that are not in use.
	for _, s := range desired.Standby {
		if _, routed := m.reconciler.PeerFor(addr); !routed && s.Prefix.Contains(addr) {
			return fmt.Sprintf("its route %v is not installed here: %s", s.Prefix, s.Why)
		}
	}
	return "it is up, and another gateway is active for the address"
}

// aclDenial returns an *UnreachableError if an ACL is known to deny TCP connections to an address of host, else nil.
func (m *Mesh) aclDenial(ctx context.Context, host string, to netip.AddrPort) error {
	from := m.sourceAddr(to.Addr().Is4())
	v, denied := m.acl.Denial(ctx, Flow{From: from, To: to.Addr(), Protocol: "tcp", Port: to.Port()})
	if !denied {
		return nil
	}
	if v.Line > 0 {
		v.Rule = fmt.Sprintf("line %d: %s", v.Line, v.Rule)
	}
	return &UnreachableError{
		Host: host, Gateways: []string{v.Gateway}, sentinel: ErrDenied,
		Reason: fmt.Sprintf("the ACL of %s at gateway %s denies TCP port %d from %v: %.300q", v.Organisation, v.Gateway, to.Port(), from, v.Rule),
	}
}

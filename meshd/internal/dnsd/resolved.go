package dnsd

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

const (
	// maxDomains stays below the 256 domains of a link (LINK_SEARCH_DOMAINS_MAX in systemd's resolved-link.h).
	maxDomains = 250
	// resolvedRetry is the pause after a failure, and resolvedTimeout bounds one attempt.
	resolvedRetry   = 10 * time.Second
	resolvedTimeout = 5 * time.Second
)

// resolved is what meshd has told systemd-resolved. systemd-resolved keeps the settings of a link over its own restarts,
// so meshd does not repeat commands that have succeeded.
type resolved struct {
	applied [][]string // the arguments of each resolvectl command of the last attempt, even if that attempt has failed
	err     error      // why the settings are not in effect
	next    time.Time  // the earliest time for the next attempt
}

// splitDNS makes systemd-resolved send the queries for the mesh and the granted domains, and no others, to the listener on
// the mesh's interface. If c does not ask for that, splitDNS reverts the earlier settings.
func (s *Server) splitDNS(ctx context.Context, c conf.DNS) []core.Finding {
	r := &s.resolved
	if !c.Resolved {
		if r.applied != nil {
			if err := resolvectl(ctx, [][]string{{"revert", s.link}}); err != nil {
				s.log.Warn("split DNS stays in systemd-resolved until meshd stops", "err", err)
			}
		}
		*r = resolved{}
		return nil
	}
	if !time.Now().Before(r.next) {
		r.err = s.updateResolved(ctx)
	}
	if r.err == nil {
		return nil
	}
	return []core.Finding{{
		Check: check.SplitDNS, Cause: "systemd-resolved is not configured: " + r.err.Error(),
		Fix: "start systemd-resolved, or remove dns.resolved",
	}}
}

// updateResolved runs the resolvectl commands if they have changed, or if the last attempt has failed.
func (s *Server) updateResolved(ctx context.Context) error {
	r := &s.resolved
	want, err := s.resolvedCommands()
	if err != nil {
		return err
	}
	if r.err == nil && slices.EqualFunc(want, r.applied, slices.Equal) {
		return nil
	}
	err = resolvectl(ctx, want)
	r.applied = want
	if err != nil {
		r.next = time.Now().Add(resolvedRetry)
	}
	return err
}

// resolvedCommands returns the arguments of the resolvectl commands for split DNS. The server is set last, because a link
// with a server and no routing domain would get all queries.
func (s *Server) resolvedCommands() ([][]string, error) {
	link, err := net.InterfaceByName(s.link)
	if err != nil {
		return nil, err
	}
	addrs, err := link.Addrs()
	if err != nil {
		return nil, err
	}
	domains := []string{"domain", s.link, "~" + s.mesh.Domain()} // "~" marks a routing domain, which is no search domain
	granted := s.mesh.GrantedDomains()
	if len(granted) > maxDomains {
		return nil, fmt.Errorf("the other sites have %d domains, and an interface takes %d; list those that this host needs in accept", len(granted), maxDomains)
	}
	// The zones for reverse lookups get the room that the granted domains leave.
	for _, zone := range append(granted, s.mesh.ReverseZones(maxDomains-len(granted))...) {
		domains = append(domains, "~"+zone)
	}
	// The DNS server of the link is its first address that has a listener.
	for _, at := range s.local(addrs) {
		if s.listeners[at] != nil {
			return [][]string{domains, {"default-route", s.link, "no"}, {"dnssec", s.link, "no"}, {"dnsovertls", s.link, "no"}, {"dns", s.link, at.Addr().String()}}, nil
		}
	}
	return nil, errors.New("meshd does not listen on an address of " + s.link)
}

// resolvectl runs the commands in order, and stops at the first failure.
func resolvectl(ctx context.Context, commands [][]string) error {
	ctx, cancel := context.WithTimeout(ctx, resolvedTimeout)
	defer cancel()
	for _, args := range commands {
		if out, err := exec.CommandContext(ctx, "resolvectl", args...).CombinedOutput(); err != nil {
			return fmt.Errorf("resolvectl %s: %w: %.200q", args[0], err, bytes.TrimSpace(out))
		}
	}
	return nil
}

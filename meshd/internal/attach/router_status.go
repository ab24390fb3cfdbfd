package attach

import (
	"fmt"
	"maps"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

func (r *router) status() []Status { return []Status{r.snapshot()} }

// snapshot returns the current status of the router.
func (r *router) snapshot() Status {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := Status{
		Name: r.conf.Name, Interface: r.device, Mode: string(r.conf.Mode), Transport: r.conf.Transport.String(),
		Prefixes: r.conf.Prefixes, Priority: r.conf.Priority, InPlace: r.conf.End != nil,
		State: StateDown, Since: r.since,
		Counters: r.countersLocked(),
	}
	// A fault of a certificate is only a finding, and the endpoint alone decides the state. A session outlasts its
	// certificates, and a peer that checks a fingerprint ignores their dates.
	if fault := s.setCertificates(r.conf.CheckCertificates(nil, time.Now())); fault != "" {
		s.Findings = append(s.Findings, certificateFinding(fault))
	}
	if len(r.pulled.Skipped) > 0 {
		s.Findings = append(s.Findings, core.Finding{
			Check: check.OpenVPNPush, Cause: fmt.Sprintf("its peer pushes %q, which meshd does not apply", r.pulled.Skipped),
			Fix: "move these options from the file of the peer to the file of this end",
		})
	}
	if r.endpoint == nil {
		if r.lost != nil {
			s.LastError = r.lost.Error()
			s.CannotStart = true
		}
		return s
	}
	e := r.endpoint.Status()
	s.setConnection(e)
	switch {
	case len(r.pulled.Refused) > 0:
		s.CannotStart = true
		s.LastError = fmt.Sprintf("its peer pushes %q, which meshd cannot apply; "+
			"push plain routes instead, or put route-nopull and the routes into the file of this end", r.pulled.Refused)
	case e.State == openvpn.StateUp:
		s.State = StateUp
	case e.State == openvpn.StateConnecting && !r.wasUp: // a router that was up before counts as down while it reconnects
		s.State = StateConnecting
	}
	return s
}

// countersLocked returns the sum of the counters of the current endpoint and of all previous endpoints.
func (r *router) countersLocked() Counters {
	c := r.earlierCounters
	c.Dropped = make(map[string]uint64)
	maps.Copy(c.Dropped, r.earlierCounters.Dropped)
	if r.endpoint == nil {
		return c
	}
	c.add(r.endpoint.Status().Counters)
	for reason, n := range map[string]uint64{DropSource: r.filter.refused.Load(), DropLinkLocal: r.filter.linkLocal.Load()} {
		if n > 0 {
			c.Dropped[reason] += n
		}
	}
	return c
}

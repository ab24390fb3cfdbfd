package introduce

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// A gateway whose network blocks UDP reaches the relays over TLS, if the relays accept that. A relay is a gateway that
// forwards packets between other gateways. It listens with RunTLSListener, and announces the TCP port in its record.
// The blocked gateway introduces itself there with RunTLS. Config.Port holds the connections, and Config.Prober decides
// when to use them.

const (
	// tlsAfter is how long UDP is tried before TLS.
	tlsAfter = time.Second
	// listenRetry is the pause after the TCP port could not be opened, as when it is in use.
	listenRetry = 30 * time.Second
)

// TLSPort returns the TCP port on which this gateway accepts peers now, or 0.
func (i *Introducer) TLSPort() uint16 {
	if i.listening.Load() {
		return i.cfg.TLSPort
	}
	return 0
}

// RunTLSListener accepts peers on Config.TLSPort until ctx ends. It returns at once if no TCP port is configured, or if
// the program that embeds the mesh supplies its own network in place of the host's sockets. It waits while this gateway
// may not relay, and retries if listening fails.
func (i *Introducer) RunTLSListener(ctx context.Context) error {
	report := i.cfg.Report
	switch {
	case i.cfg.TLSPort == 0:
		return nil
	case !i.cfg.Port.HasTLS():
		report.Warn(check.TLS, "relayTLS has no effect: this program has a network of its own")
		return nil
	}
	for !i.cfg.Publisher.Relays() { // an issuer can grant the role at any time
		report.Warn(check.TLS,
			"relayTLS has no effect: this gateway may not relay; fix: relay: auto, and on an issuer: meshd grants add GATEWAY --relay")
		if !loop.Sleep(ctx, loop.Retry) {
			return nil
		}
	}
	for {
		l, err := new(net.ListenConfig).Listen(ctx, "tcp", ":"+strconv.Itoa(int(i.cfg.TLSPort)))
		if err == nil {
			report.Warn(check.TLS, "")
			i.listening.Store(true)
			i.cfg.Publisher.Trigger() // The next record announces the TCP port.
			err = i.cfg.Port.ServeTLS(ctx, l)
			i.listening.Store(false)
		}
		if ctx.Err() != nil {
			return nil
		}
		report.Warn(check.TLS,
			fmt.Sprintf("sites that block UDP cannot connect over TLS: %v; fix: stop the process that uses TCP port %d, or set relayTLS to "+
				"another one", err, i.cfg.TLSPort))
		if !loop.Sleep(ctx, listenRetry) {
			return nil
		}
	}
}

// RunTLS introduces this gateway over TLS, with backoff, while no relay answers over UDP.
func (i *Introducer) RunTLS(ctx context.Context) error {
	var metered meteredRounds
	for wait := tlsAfter; i.cfg.Activity.Sleep(ctx, wait); wait = min(2*wait, maxPause) {
		if i.cfg.Prober.NeedsTLS() {
			loop.Sleep(ctx, i.cfg.Control.Slack()) // The answers over UDP may be waiting in this gateway's own queue.
		}
		if !i.cfg.Prober.NeedsTLS() { // UDP works, so the findings about TLS are cleared.
			i.cfg.Report.Set(check.HTTPProxy)
			i.cfg.Report.Set(check.RelayAddress)
			wait = loop.Coarse(2*tlsAfter) / 2 // The loop doubles wait, so the next check follows in about 2*tlsAfter.
			continue
		}
		i.introduceAll(ctx, metered.filter(i, wait, i.unreachableTLS()))
		i.cfg.Report.Set(check.HTTPProxy, i.proxyFindings()...)
		if wait > tlsAfter { // the relays have had the time to answer
			i.cfg.Report.Set(check.RelayAddress, i.refusedAddresses()...)
		}
	}
	return nil
}

// proxyFindings reports a failure of the HTTP proxy while no peer answers.
func (i *Introducer) proxyFindings() []finding.Finding {
	err := i.cfg.Port.ProxyError()
	if err == nil {
		return nil
	}
	for _, alive := range i.cfg.Peers.All() {
		if alive {
			return nil
		}
	}
	return []finding.Finding{{
		Cause: "no peer answers over UDP or TLS: " + err.Error(),
		Fix:   "correct HTTPS_PROXY in the environment of meshd and restart meshd, or have the proxy allow CONNECT to the relay (docs/nat.md)",
	}}
}

// refusedAddresses returns a finding for each relay that does not answer, and has private addresses that are not dialled
// because they may belong to other hosts. The finding is only a note if the relay also has an address that is dialled.
func (i *Introducer) refusedAddresses() (found []finding.Finding) {
	for _, r := range i.cfg.Registry.Members() {
		allowed, refused := i.cfg.Discovery.TLSEndpoints(r)
		if len(refused) == 0 || !i.cfg.Peers.Knows(r.ID) || i.cfg.Peers.Alive(r.ID) {
			continue
		}
		found = append(found, finding.Finding{
			Note:  len(allowed) > 0,
			Cause: fmt.Sprintf("relay %s does not answer, and TLS is not tried at its private addresses %v, which may belong to other hosts here", i.cfg.Registry.NameOf(r.ID), refused),
			Fix:   "if the relay has such an address in this network, add that address with the relay's UDP port to \"seeds:\", and restart meshd",
		})
	}
	return found
}

// unreachableTLS returns the TLS paths to the relays that do not answer, and to the seeds and expired relays if
// no peer answers.
func (i *Introducer) unreachableTLS() (out []via.Path) {
	isolated := true
	for _, r := range i.cfg.Registry.All() {
		if i.cfg.Peers.Alive(r.ID) {
			isolated = false
		} else if i.cfg.Peers.Knows(r.ID) {
			out = append(out, i.cfg.Discovery.TLSPaths(r)...)
		}
	}
	if isolated {
		out = append(out, i.cfg.Discovery.SeedTLSPaths()...)
		for _, r := range i.cfg.Registry.Expired() {
			out = append(out, i.cfg.Discovery.TLSPaths(r)...)
		}
	}
	slices.SortFunc(out, via.Path.Compare)
	return slices.Compact(out)
}

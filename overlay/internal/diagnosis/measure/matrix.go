package measure

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// A matrix has one row for each gateway, and one column for each destination. A cell says whether the gateway reaches the
// destination, and with which round-trip time. Each gateway supplies its own row on request. The cells of a gateway that
// does not answer stay unknown.

// The values of peerapi.Cell.State, which core.CellState documents.
const (
	stateUp      = "up"
	stateDown    = "down"
	stateUnknown = "unknown"
	stateSelf    = "self"
)

const (
	maxHosts    = peerapi.MaxHosts
	hostTimeout = time.Second // how long a gateway waits for echo replies
)

var errTooManyHosts = fmt.Errorf("more than %d hosts", maxHosts)

// Matrix asks every gateway for its paths. cells[i][j] is the path from gateways[i] to gateways[j].
func (s *Service) Matrix(ctx context.Context) (gateways []*record.Record, cells [][]peerapi.Cell) {
	gateways = s.cfg.Registry.Members()
	cells = make([][]peerapi.Cell, len(gateways))
	column := make(map[string]int)
	for i, r := range gateways {
		column[r.ID.String()] = i
	}
	for i, result := range s.cfg.API.AskAll(ctx, peerapi.Timeout, gateways, peerapi.Same(peerapi.Request{Op: peerapi.OpRow})) {
		cells[i] = unknownRow(len(gateways))
		cells[i][i].State = stateSelf
		for _, c := range result.Response.Cells {
			if j, ok := column[c.Gateway]; ok && j != i {
				cells[i][j] = c
			}
		}
	}
	return gateways, cells
}

// Row asks one peer for its paths. It leaves out the paths to gateways that are unknown here, as Matrix does.
func (s *Service) Row(ctx context.Context, from trust.GatewayID) (map[trust.GatewayID]peerapi.Cell, error) {
	if _, ok := s.cfg.Registry.Get(from); !ok {
		return nil, peers.ErrUnknownGateway
	}
	ctx, cancel := context.WithTimeout(ctx, peerapi.Timeout)
	defer cancel()
	resp, err := s.cfg.API.Ask(ctx, from, peerapi.Request{Op: peerapi.OpRow})
	if err != nil {
		return nil, err
	}
	row := make(map[trust.GatewayID]peerapi.Cell)
	for _, c := range resp.Cells {
		to, err := trust.ParseGatewayID(c.Gateway)
		if _, known := s.cfg.Registry.Get(to); err == nil && known && to != from {
			row[to] = c
		}
	}
	return row, nil
}

// HostMatrix asks every gateway to ping hosts. cells[i][j] is the result from gateways[i] to hosts[j].
func (s *Service) HostMatrix(ctx context.Context, hosts []netip.Addr) (gateways []*record.Record, cells [][]peerapi.Cell, _ error) {
	if len(hosts) > maxHosts {
		return nil, nil, errTooManyHosts
	}
	gateways = s.cfg.Registry.Members()
	cells = make([][]peerapi.Cell, len(gateways))
	for i, result := range s.cfg.API.AskAll(ctx, peerapi.Timeout, gateways, peerapi.Same(peerapi.Request{Op: peerapi.OpHosts, Hosts: hosts})) {
		cells[i] = unknownRow(len(hosts))
		for _, c := range result.Response.Cells {
			if j := slices.Index(hosts, c.Host); j >= 0 {
				cells[i][j] = c
			}
		}
	}
	return gateways, cells, nil
}

func unknownRow(n int) []peerapi.Cell { return slices.Repeat([]peerapi.Cell{{State: stateUnknown}}, n) }

// HandleRow answers peerapi.OpRow from the prober's state, without sending probes.
func (s *Service) HandleRow(_ context.Context, _ trust.GatewayID, _ peerapi.Request, resp *peerapi.Response) error {
	for _, r := range s.cfg.Registry.All() {
		if r.ID == s.cfg.Self.ID {
			continue
		}
		cell := peerapi.Cell{Gateway: r.ID.String(), State: stateDown}
		if p, ok := s.cfg.Prober.Path(r.ID); ok && p.Alive {
			cell.State, cell.RTT, cell.Relayed = stateUp, p.RTT, p.Relay != (trust.GatewayID{})
			cell.Loss = new(math.Round(p.Loss*1000) / 1000) // further digits only lengthen the response
		}
		resp.Cells = append(resp.Cells, cell)
	}
	return nil
}

// HandleHosts answers peerapi.OpHosts. It pings only hosts in the mesh that the ACLs would let the requester ping
// itself, so that a peer cannot use the request to scan other hosts.
func (s *Service) HandleHosts(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
	if len(req.Hosts) > maxHosts {
		return errTooManyHosts
	}
	allowed := s.cfg.ACL.Pingable(ctx, from, req.Hosts)
	ctx, cancel := context.WithTimeout(ctx, hostTimeout)
	defer cancel()
	out := make([]peerapi.Cell, len(req.Hosts))
	var wg sync.WaitGroup
	for i, host := range req.Hosts {
		out[i] = peerapi.Cell{Host: host, State: stateUnknown}
		if !s.inMesh(host) || !slices.Contains(allowed, host) {
			continue
		}
		if s.echoes.Add(1) > maxHosts { // all concurrent requests together may use as many sockets as one full request
			s.echoes.Add(-1)
			s.cfg.Report.Count("api.limited")
			continue
		}
		wg.Go(func() {
			defer s.echoes.Add(-1)
			rtt, err := s.cfg.Echo(ctx, host)
			switch {
			case err == nil:
				out[i].State, out[i].RTT = stateUp, rtt
			case !errors.Is(err, errors.ErrUnsupported):
				out[i].State = stateDown
			}
		})
	}
	wg.Wait()
	resp.Cells = out
	return nil
}

// inMesh reports whether addr is in a prefix that this gateway's certificate grants, or in a route to a peer.
func (s *Service) inMesh(addr netip.Addr) bool {
	return slices.ContainsFunc(s.cfg.Self.Granted(), func(p netip.Prefix) bool { return p.Contains(addr) }) ||
		slices.ContainsFunc(s.cfg.Reconciler.Desired().Routes, func(r engine.Route) bool { return r.Prefix.Contains(addr) })
}

package overlay

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/path"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
)

// CellState is the answer of one gateway about one destination; the values
// are stable.
type CellState string

// The states of a cell.
const (
	CellUp      CellState = "up"
	CellDown    CellState = "down"
	CellUnknown CellState = "unknown" // the row's gateway did not answer in time
	CellSelf    CellState = "self"
)

// MatrixGateway heads a row or a column.
type MatrixGateway struct {
	Gateway string `json:"gateway"`
	Site    string `json:"site"`
}

// MatrixCell is what one gateway measured towards one destination.
type MatrixCell struct {
	State   CellState     `json:"state"`
	RTT     time.Duration `json:"rttNanos,omitempty"`
	Relayed bool          `json:"relayed,omitempty"` // through another gateway
}

// Matrix is the all-pairs reachability of gateways: Cells[from][to], as the
// gateways measured it themselves. JSON-stable.
type Matrix struct {
	Version  int             `json:"version"`
	Gateways []MatrixGateway `json:"gateways"`
	Cells    [][]MatrixCell  `json:"cells"`
}

// HostMatrix is what every gateway measures towards hosts:
// Cells[gateway][host]. JSON-stable.
type HostMatrix struct {
	Version  int             `json:"version"`
	Gateways []MatrixGateway `json:"gateways"`
	Hosts    []netip.Addr    `json:"hosts"`
	Cells    [][]MatrixCell  `json:"cells"`
}

// The operations of the peer API that a survey asks for and answers.
const (
	opRow   = "row"
	opHosts = "hosts"
)

// survey measures who reaches whom: this gateway's part by itself, the others' through
// the peer API.
type survey struct {
	self     *self
	registry *registry
	api      *peerAPI

	path   func(GatewayID) (path.Path, bool)
	routes func() []netip.Prefix                                             // that lead into the mesh
	echo   func(ctx context.Context, host netip.Addr) (time.Duration, error) // measures the round trip to a host

	echoes atomic.Int32 // under way, each with a socket
}

func (s *survey) matrix(ctx context.Context) Matrix {
	records := s.registry.sortedRecords()
	out := Matrix{Version: StatusVersion, Gateways: heads(records), Cells: make([][]MatrixCell, len(records))}
	column := make(map[string]int)
	for i, r := range records {
		column[r.ID.String()] = i
	}
	for i, a := range s.askAll(ctx, apiTimeout, records, always(apiRequest{Op: opRow})) {
		row := unknown(len(records))
		row[i] = MatrixCell{State: CellSelf}
		for _, c := range a.Cells {
			if j, ok := column[c.Gateway]; ok && j != i {
				row[j] = c.MatrixCell
			}
		}
		out.Cells[i] = row
	}
	return out
}

func (s *survey) hostMatrix(ctx context.Context, hosts []netip.Addr) (HostMatrix, error) {
	if len(hosts) > apiMaxHosts {
		return HostMatrix{}, errTooManyHosts
	}
	records := s.registry.sortedRecords()
	out := HostMatrix{Version: StatusVersion, Gateways: heads(records), Hosts: hosts, Cells: make([][]MatrixCell, len(records))}
	for i, a := range s.askAll(ctx, apiTimeout, records, always(apiRequest{Op: opHosts, Hosts: hosts})) {
		row := unknown(len(hosts))
		for _, c := range a.Cells {
			if j := slices.Index(hosts, c.Host); j >= 0 {
				row[j] = c.MatrixCell
			}
		}
		out.Cells[i] = row
	}
	return out, nil
}

// apiAnswer is empty if there is an error.
type apiAnswer struct {
	apiResponse
	err error
}

func always(req apiRequest) func(int) apiRequest { return func(int) apiRequest { return req } }

// askAll asks the gateways of all records at the same time; this one answers itself.
func (s *survey) askAll(ctx context.Context, timeout time.Duration, records []*record.Record, req func(i int) apiRequest) []apiAnswer {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	answers := make([]apiAnswer, len(records))
	var wg sync.WaitGroup
	for i, r := range records {
		wg.Go(func() {
			if a := &answers[i]; r.ID != s.self.id {
				a.apiResponse, a.err = s.api.ask(ctx, r.ID, req(i))
			} else if a.err = s.api.answer(ctx, r.ID, req(i), &a.apiResponse); a.err != nil {
				a.apiResponse = apiResponse{}
			}
		})
	}
	wg.Wait()
	return answers
}

// row answers with what this gateway's probes say of every other one.
func (s *survey) row(_ context.Context, _ GatewayID, _ apiRequest, resp *apiResponse) error {
	for _, r := range s.registry.book.All() {
		if r.ID == s.self.id {
			continue
		}
		cell := apiCell{Gateway: r.ID.String(), MatrixCell: MatrixCell{State: CellDown}}
		if path, ok := s.path(r.ID); ok && path.Alive {
			cell.State, cell.RTT, cell.Relayed = CellUp, path.RTT, path.Relay != (GatewayID{})
		}
		resp.Cells = append(resp.Cells, cell)
	}
	return nil
}

var errTooManyHosts = fmt.Errorf("more than %d hosts", apiMaxHosts)

// hosts pings hosts behind any gateway of the mesh, and only those:
// this gateway is nobody's scanner.
func (s *survey) hosts(ctx context.Context, _ GatewayID, req apiRequest, resp *apiResponse) error {
	hosts := req.Hosts
	if len(hosts) > apiMaxHosts {
		return errTooManyHosts
	}
	ctx, cancel := context.WithTimeout(ctx, apiHostsWait)
	defer cancel()
	out := make([]apiCell, len(hosts))
	var wg sync.WaitGroup
	for i, h := range hosts {
		out[i] = apiCell{Host: h, MatrixCell: MatrixCell{State: CellUnknown}}
		if !s.inMesh(h) {
			continue
		}
		if s.echoes.Add(1) > apiMaxHosts { // all who ask have as many together as one of them
			s.echoes.Add(-1)
			s.api.count("api.limited")
			continue
		}
		wg.Go(func() {
			defer s.echoes.Add(-1)
			rtt, err := s.echo(ctx, h)
			switch {
			case err == nil:
				out[i].MatrixCell = MatrixCell{State: CellUp, RTT: rtt}
			case !errors.Is(err, errors.ErrUnsupported):
				out[i].State = CellDown
			}
		})
	}
	wg.Wait()
	resp.Cells = out
	return nil
}

// inMesh reports whether addr lies behind a gateway of the mesh.
func (s *survey) inMesh(addr netip.Addr) bool {
	contains := func(p netip.Prefix) bool { return p.Contains(addr) }
	if slices.ContainsFunc(s.self.granted(), contains) {
		return true
	}
	return slices.ContainsFunc(s.routes(), contains)
}

func heads(records []*record.Record) []MatrixGateway {
	var out []MatrixGateway
	for _, r := range records {
		out = append(out, MatrixGateway{Gateway: r.Chain.Certificate.Gateway, Site: r.Chain.Certificate.Site})
	}
	return out
}

func unknown(n int) []MatrixCell {
	row := make([]MatrixCell, n)
	for i := range row {
		row[i].State = CellUnknown
	}
	return row
}

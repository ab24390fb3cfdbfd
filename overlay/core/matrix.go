package core

import (
	"context"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
)

// Ping measures the round-trip time to a gateway: through the device and WireGuard if this host can send an ICMP
// echo, else with a probe on the current path.
//
// Errors: ErrNoPath without a validated path, ErrUnknownGateway, ErrDenied, or the error of ctx. After a lost echo
// request, Ping takes up to 2 s longer than ctx allows, to ask the gateway whether its ACL is the cause.
func (m *Mesh) Ping(ctx context.Context, id GatewayID) (PingResult, error) {
	return m.measure.Ping(ctx, id)
}

// CellState is the reachability of one destination from one gateway. The values are stable.
type CellState string

// The states of a cell.
const (
	CellUp      CellState = "up"
	CellDown    CellState = "down"
	CellUnknown CellState = "unknown" // the row's gateway did not answer in time, or may not ping the host for this gateway
	CellSelf    CellState = "self"
)

// MatrixGateway is the heading of a row or a column.
type MatrixGateway struct {
	Gateway string `json:"gateway"`
	Site    string `json:"site"`
}

// MatrixCell is what one gateway measured towards one destination.
type MatrixCell struct {
	State   CellState     `json:"state"`
	RTT     time.Duration `json:"rttNanos,omitempty"`
	Relayed bool          `json:"relayed,omitempty"` // through another gateway
	// Loss is that of recent probes, 0…1. It is nil for a host, and for a path that is not up.
	Loss *float64 `json:"loss,omitempty"`
}

// Matrix is the reachability and latency between all gateways, as each of them measured it: Cells[from][to].
// JSON-stable.
type Matrix struct {
	Version  int             `json:"version"`
	Gateways []MatrixGateway `json:"gateways"`
	Cells    [][]MatrixCell  `json:"cells"`
}

// HostMatrix is the reachability and latency from all gateways to hosts: Cells[gateway][host]. JSON-stable.
type HostMatrix struct {
	Version  int             `json:"version"`
	Gateways []MatrixGateway `json:"gateways"`
	Hosts    []netip.Addr    `json:"hosts"`
	Cells    [][]MatrixCell  `json:"cells"`
}

// Matrix collects the measurements of every gateway. A gateway that does not answer within 2 s has a row of unknown cells.
func (m *Mesh) Matrix(ctx context.Context) Matrix {
	gateways, cells := m.measure.Matrix(ctx)
	return Matrix{Version: StatusVersion, Gateways: matrixGateways(gateways), Cells: convert(cells, matrixRow)}
}

// MatrixRow returns one peer's row of the Matrix, by destination. It sends one request, whereas Matrix sends a request to
// each gateway. The peer sends no probes for the row.
//
// Errors: ErrUnknownGateway, or why the peer did not answer within 2 s.
func (m *Mesh) MatrixRow(ctx context.Context, peer GatewayID) (map[GatewayID]MatrixCell, error) {
	cells, err := m.measure.Row(ctx, peer)
	if err != nil {
		return nil, err
	}
	row := make(map[GatewayID]MatrixCell, len(cells))
	for to, c := range cells {
		row[to] = matrixCell(c)
	}
	return row, nil
}

// MatrixHosts asks every gateway to ping hosts, at most 256. Gateways ping only hosts behind a gateway of the mesh.
func (m *Mesh) MatrixHosts(ctx context.Context, hosts []netip.Addr) (HostMatrix, error) {
	gateways, cells, err := m.measure.HostMatrix(ctx, hosts)
	if err != nil {
		return HostMatrix{}, err
	}
	return HostMatrix{Version: StatusVersion, Gateways: matrixGateways(gateways), Hosts: hosts, Cells: convert(cells, matrixRow)}, nil
}

func matrixGateways(records []*record.Record) (out []MatrixGateway) {
	for _, r := range records {
		out = append(out, MatrixGateway{Gateway: r.Chain.Certificate.Gateway, Site: r.Chain.Certificate.Site})
	}
	return out
}

func matrixRow(cells []peerapi.Cell) []MatrixCell { return convert(cells, matrixCell) }

func matrixCell(c peerapi.Cell) MatrixCell {
	return MatrixCell{State: CellState(c.State), RTT: c.RTT, Relayed: c.Relayed, Loss: c.Loss}
}

package statuspage

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/services"
	"github.com/planetmesh/planetmesh/overlay"
)

// A view has at most this many gateways and routes. The filter selects others.
const (
	maxGateways = 128
	maxRoutes   = 256
)

// view is all that the script shows. Only that script reads it, so its JSON form may change.
type view struct {
	Time     time.Time          `json:"time"`
	Refresh  int64              `json:"refreshMillis"`
	Mesh     string             `json:"mesh"`
	Self     overlay.SelfStatus `json:"self"`
	Counts   counts             `json:"counts"`
	Warnings []string           `json:"warnings,omitempty"`
	Services []services.Service `json:"services,omitempty"`

	Gateways []gateway   `json:"gateways"` // this one and the selected peers, by site and name
	Matrix   []matrixRow `json:"matrix"`   // rows and columns as Gateways

	Routes      []route                  `json:"routes,omitempty"`
	Conflicts   []overlay.ConflictStatus `json:"conflicts,omitempty"`
	Refused     []overlay.RefusedStatus  `json:"refused,omitempty"`
	Attachments []attach.Status          `json:"attachments,omitempty"`

	History []sample        `json:"history,omitempty"` // of the selected peer, or of all
	Events  []overlay.Event `json:"events,omitempty"`
}

// counts are about the whole mesh, except the last two.
type counts struct {
	Peers   int `json:"peers"` // members
	Up      int `json:"up"`
	Relayed int `json:"relayed"`
	Sites   int `json:"sites"`
	Routes  int `json:"routes"`
	Standby int `json:"standby"` // routes that have a standby gateway

	MatchingPeers  int `json:"matchingPeers"`
	MatchingRoutes int `json:"matchingRoutes"`
}

type gateway struct {
	overlay.PeerStatus
	Self    bool   `json:"self,omitempty"`
	Trouble string `json:"trouble,omitempty"`
}

type route struct {
	overlay.RouteStatus
	Down bool `json:"down,omitempty"` // its gateway is not up
}

// matrixRow has the fields of its cells in parallel lists, which takes a quarter of the JSON of a list of objects.
type matrixRow struct {
	Age    int     `json:"age"` // in seconds
	States string  `json:"states"`
	RTT    []int32 `json:"rtt"`
	Loss   []int16 `json:"loss"`
}

func isMember(p overlay.PeerStatus) bool {
	return p.State != overlay.PeerLeft && p.State != overlay.PeerRevoked
}

// view returns what matches a filter, with the history of the peer that has an ID.
func (p *Page) view(text, peer string) view {
	s, f := p.recentStatus(), newFilter(text)
	v := view{
		Time: s.Time, Refresh: refreshInterval(len(s.Peers)).Milliseconds(), Mesh: s.Mesh.Name, Self: s.Self, Counts: count(s), Warnings: s.Warnings,
		Conflicts: s.Conflicts, Refused: s.Refused[:min(len(s.Refused), maxRoutes)], Attachments: s.Attachments,
		Services: services.Of(s.Status),
		History:  p.history.samples(peer),
		Events:   slices.DeleteFunc(p.history.recentEvents(), func(e overlay.Event) bool { return !f.matches(e.Prefix, e.Gateway, e.Site) }),
	}
	for _, g := range s.PeerFindings {
		for _, found := range g.Findings {
			if !found.Note {
				v.Warnings = append(slices.Clip(v.Warnings), fmt.Sprintf("%s, %s: %s", g.Gateway, found.Check, found.Cause))
			}
		}
		if g.Unknown != "" {
			v.Warnings = append(slices.Clip(v.Warnings), g.Gateway+" has warnings that could not be fetched: "+g.Unknown)
		}
	}
	v.Gateways, v.Counts.MatchingPeers = selectGateways(s, f)
	v.Routes, v.Counts.MatchingRoutes = selectRoutes(s, f)
	v.Matrix = p.matrix(v.Gateways, len(s.Peers))
	return v
}

func count(s ctl.Status) counts {
	c, sites := counts{Routes: len(s.Routes)}, map[string]bool{s.Self.Site: true}
	for _, p := range s.Peers {
		if !isMember(p) {
			continue
		}
		c.Peers, sites[p.Site] = c.Peers+1, true
		if p.State == overlay.PeerUp {
			c.Up++
			if p.Relayed {
				c.Relayed++
			}
		}
	}
	for _, r := range s.Routes {
		if len(r.Standby) > 0 {
			c.Standby++
		}
	}
	c.Sites = len(sites)
	return c
}

// selectGateways returns this gateway and the peers that match. If there are too many, it prefers members that are
// not up, then relayed ones, and puts former members last.
func selectGateways(s ctl.Status, f filter) (out []gateway, matching int) {
	var ranked [4][]int
	for i, p := range s.Peers {
		if !f.matches(netip.PrefixFrom(p.Overlay, 128), p.Gateway, p.Site, p.Organisation) {
			continue
		}
		rank := 2
		switch {
		case !isMember(p):
			rank = 3
		case p.State != overlay.PeerUp:
			rank = 0
		case p.Relayed:
			rank = 1
		}
		ranked[rank] = append(ranked[rank], i)
	}
	all, self := slices.Concat(ranked[:]...), s.Self
	out = []gateway{{Self: true, PeerStatus: overlay.PeerStatus{
		Gateway: self.Gateway, Site: self.Site, ID: self.ID, Overlay: self.Overlay, Organisation: self.Organisation, State: overlay.PeerUp,
	}}}
	for _, i := range all[:min(len(all), maxGateways-1)] {
		out = append(out, gateway{PeerStatus: s.Peers[i], Trouble: s.Peers[i].Trouble(s.Time)})
	}
	slices.SortStableFunc(out, func(a, b gateway) int { return cmp.Or(cmp.Compare(a.Site, b.Site), cmp.Compare(a.Gateway, b.Gateway)) })
	return out, len(all)
}

// selectRoutes returns the routes that match, those that are down first.
func selectRoutes(s ctl.Status, f filter) (out []route, matching int) {
	up := make(map[[2]string]bool, len(s.Peers))
	for _, p := range s.Peers {
		if p.State == overlay.PeerUp {
			up[[2]string{p.Gateway, p.Site}] = true
		}
	}
	var down []route
	for _, r := range s.Routes {
		switch {
		case !f.matches(r.Prefix, r.Gateway, r.Site):
			continue
		case !r.Local && !up[[2]string{r.Gateway, r.Site}]:
			down = append(down, route{r, true})
		case len(out) < maxRoutes:
			out = append(out, route{r, false})
		}
		matching++
	}
	out = append(down, out...)
	return out[:min(len(out), maxRoutes)], matching
}

// matrix returns the rows that are known, and requests newer ones. This gateway's own row comes from the status. That
// of a peer that is not up is unknown, and is not requested.
func (p *Page) matrix(gateways []gateway, meshSize int) []matrixRow {
	ids, own := make([]overlay.GatewayID, len(gateways)), row{time.Now(), make(map[overlay.GatewayID]cell)}
	for i, g := range gateways {
		id, _ := hex.DecodeString(g.ID) // overlay wrote it
		copy(ids[i][:], id)
		own.cells[ids[i]] = cell{state: cellDown}
		if g.State == overlay.PeerUp {
			own.cells[ids[i]] = newCell(overlay.MatrixCell{State: overlay.CellUp, RTT: g.RTT, Relayed: g.Relayed, Loss: &g.Loss})
		}
	}
	out, wanted := make([]matrixRow, len(gateways)), rowRequest{meshSize: meshSize}
	for i, g := range gateways {
		var r row
		if g.Self {
			r = own
		} else if g.State == overlay.PeerUp {
			r, wanted.peers = p.rows.get(ids[i]), append(wanted.peers, ids[i])
		}
		out[i] = newMatrixRow(r, ids, i)
	}
	p.rows.request(wanted)
	return out
}

func newMatrixRow(r row, columns []overlay.GatewayID, self int) matrixRow {
	out, states := matrixRow{RTT: make([]int32, len(columns)), Loss: make([]int16, len(columns))}, make([]byte, len(columns))
	for i, id := range columns {
		c := r.cells[id]
		states[i], out.RTT[i], out.Loss[i] = cmp.Or(c.state, cellUnknown), c.rtt, c.loss
	}
	states[self] = cellSelf
	if out.States = string(states); len(r.cells) > 0 {
		out.Age = int(time.Since(r.requested).Seconds())
	}
	return out
}

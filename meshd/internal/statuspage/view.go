package statuspage

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/services"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// A view has at most this many gateways and routes. The viewer uses the filter to see the others.
const (
	maxGateways = 128
	maxRoutes   = 256
)

// view is the answer to one poll: all that the page's script shows. Only that script reads the view, so its JSON form may change.
type view struct {
	Time     time.Time          `json:"time"`
	Refresh  int64              `json:"refreshMillis"`
	Mesh     string             `json:"mesh"`
	Self     core.SelfStatus    `json:"self"`
	Health   ctl.Health         `json:"health"`
	Outage   string             `json:"outage,omitempty"`
	Counts   counts             `json:"counts"`
	Warnings []string           `json:"warnings,omitempty"`
	Services []services.Service `json:"services,omitempty"`

	Gateways []gateway   `json:"gateways"` // this gateway and the selected peers, sorted by site and name
	Matrix   []matrixRow `json:"matrix"`   // rows and columns are in the order of Gateways

	Routes      []route               `json:"routes,omitempty"`
	Conflicts   []core.ConflictStatus `json:"conflicts,omitempty"`
	Refused     []core.RefusedStatus  `json:"refused,omitempty"`
	Attachments []attach.Status       `json:"attachments,omitempty"`

	History []sample     `json:"history,omitempty"` // of the selected peer, or of all
	Events  []core.Event `json:"events,omitempty"`
}

// counts describe the whole mesh. Only MatchingPeers and MatchingRoutes depend on the filter.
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

// gateway is this gateway or a peer, in the page's list of gateways.
type gateway struct {
	core.PeerStatus
	Self    bool   `json:"self,omitempty"`
	Trouble string `json:"trouble,omitempty"` // why the peer is unreachable; empty if the peer is up
}

type route struct {
	core.RouteStatus
	Down bool `json:"down,omitempty"` // its gateway is not up
}

// matrixRow has the paths from one gateway to each gateway of the view. Element i of States, RTT and Loss describes the
// path to view.Gateways[i]. Such parallel lists take a quarter of the JSON of a list of objects.
type matrixRow struct {
	Age    int     `json:"age"`    // the seconds since the row was requested
	States string  `json:"states"` // one character for each path, such as cellDirect
	RTT    []int32 `json:"rtt"`    // in microseconds
	Loss   []int16 `json:"loss"`   // per mille; negative if the peer does not report the loss
}

func isMember(p core.PeerStatus) bool {
	return p.State != core.PeerLeft && p.State != core.PeerRevoked
}

// view returns the gateways, routes and events that match the filter text. peerID selects the history of one peer,
// and an empty peerID selects the history of the total.
func (p *Page) view(text, peerID string) view {
	s := p.recentStatus()
	f := newFilter(text)
	v := view{
		Time: s.Time, Refresh: refreshInterval(len(s.Peers)).Milliseconds(), Mesh: s.Mesh.Name, Self: s.Self,
		Health: s.Health(nil), Outage: outage(s), Counts: count(s), Warnings: s.Warnings,
		Conflicts: s.Conflicts, Refused: s.Refused[:min(len(s.Refused), maxRoutes)],
		Services: services.Of(s.Status),
		History:  p.history.samples(peerID),
	}
	v.Events = slices.DeleteFunc(p.history.recentEvents(), func(e core.Event) bool {
		return !f.matches([]netip.Prefix{e.Prefix}, e.Path, e.Gateway, e.Site, e.Relay, string(e.Kind), e.Text)
	})
	v.Attachments = slices.DeleteFunc(slices.Clone(s.Attachments), func(a attach.Status) bool {
		return !f.matches(a.Prefixes, a.Peer, a.Name, a.Mode, string(a.State), a.LastError)
	})
	// Add the warnings that other gateways report about themselves. A finding is a warning unless it is only a note.
	// All viewers share s.Warnings. slices.Clip makes append copy the slice.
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
	c := counts{Routes: len(s.Routes)}
	sites := map[string]bool{s.Self.Site: true}
	for _, p := range s.Peers {
		if !isMember(p) {
			continue
		}
		c.Peers++
		sites[p.Site] = true
		if p.State == core.PeerUp {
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

// selectGateways returns this gateway and the peers that match, at most maxGateways in all. If too many peers match, it
// keeps the peers that most need attention: members that are not up, then relayed peers, then direct peers, and former
// members last. matching counts all matching peers.
func selectGateways(s ctl.Status, f filter) (out []gateway, matching int) {
	var notUp, relayed, direct, former []int  // indexes into s.Peers
	routed := make(map[string][]netip.Prefix) // by site
	for _, r := range s.Routes {
		routed[r.Site] = append(routed[r.Site], r.Prefix)
	}
	for i, p := range s.Peers {
		prefixes := append(slices.Clip(routed[p.Site]), prefixOf(p.Overlay))
		texts := []string{p.Gateway, p.Site, p.Organisation, stateText(p), p.Relay, string(p.PathReason), p.Trouble(s.Time), p.Software}
		if !f.matches(prefixes, p.Path, texts...) {
			continue
		}
		switch {
		case !isMember(p):
			former = append(former, i)
		case p.State != core.PeerUp:
			notUp = append(notUp, i)
		case p.Relayed:
			relayed = append(relayed, i)
		default:
			direct = append(direct, i)
		}
	}
	all := slices.Concat(notUp, relayed, direct, former)
	self := s.Self
	out = []gateway{{Self: true, PeerStatus: core.PeerStatus{
		Gateway: self.Gateway, Site: self.Site, ID: self.ID, Overlay: self.Overlay, Organisation: self.Organisation, State: core.PeerUp,
	}}}
	for _, i := range all[:min(len(all), maxGateways-1)] {
		out = append(out, gateway{PeerStatus: s.Peers[i], Trouble: s.Peers[i].Trouble(s.Time)})
	}
	slices.SortStableFunc(out, func(a, b gateway) int { return cmp.Or(cmp.Compare(a.Site, b.Site), cmp.Compare(a.Gateway, b.Gateway)) })
	return out, len(all)
}

// stateText has the words with which the page describes a peer's state and path.
func stateText(p core.PeerStatus) string {
	switch {
	case p.Blocked:
		return "down blocked"
	case p.State == core.PeerKnown:
		return "down not connected"
	case p.State != core.PeerUp:
		return "down " + string(p.State)
	case p.TLS:
		return "up relayed over TLS"
	case p.Relayed:
		return "up relayed"
	}
	return "up direct"
}

// selectRoutes returns at most maxRoutes of the routes that match. Routes whose gateway is not up come first.
// matching counts all matching routes.
func selectRoutes(s ctl.Status, f filter) (out []route, matching int) {
	up := make(map[[2]string]bool, len(s.Peers)) // by {gateway name, site name}
	for _, p := range s.Peers {
		if p.State == core.PeerUp {
			up[[2]string{p.Gateway, p.Site}] = true
		}
	}
	var down []route
	for _, r := range s.Routes {
		state := "down"
		if r.Local {
			state = "local"
		} else if up[[2]string{r.Gateway, r.Site}] {
			state = "up"
		}
		switch {
		case !f.matches([]netip.Prefix{r.Prefix}, netip.AddrPort{}, r.Gateway, r.Site, r.Carrier, strings.Join(r.Standby, " "), r.Why, state):
			continue
		case state == "down":
			down = append(down, route{RouteStatus: r, Down: true})
		case len(out) < maxRoutes:
			out = append(out, route{RouteStatus: r})
		}
		matching++
	}
	out = append(down, out...)
	return out[:min(len(out), maxRoutes)], matching
}

// matrix returns one row for each gateway, and asks the cache to refresh the rows of the peers that are up.
// This gateway's own row comes from the status. The row of a peer that is not up is unknown.
func (p *Page) matrix(gateways []gateway, meshSize int) []matrixRow {
	// Decode the IDs of the columns, and build this gateway's own row.
	ids := make([]core.GatewayID, len(gateways))
	own := row{requested: time.Now(), cells: make(map[core.GatewayID]cell)}
	for i, g := range gateways {
		id, _ := hex.DecodeString(g.ID) // package overlay has encoded the ID, so it is valid
		copy(ids[i][:], id)
		own.cells[ids[i]] = cell{state: cellDown}
		if g.State == core.PeerUp {
			own.cells[ids[i]] = newCell(core.MatrixCell{State: core.CellUp, RTT: g.RTT, Relayed: g.Relayed, Loss: &g.Loss})
		}
	}
	// Take the peers' rows from the cache. The zero row has only unknown cells.
	out := make([]matrixRow, len(gateways))
	wanted := rowRequest{meshSize: meshSize}
	for i, g := range gateways {
		var r row
		if g.Self {
			r = own
		} else if g.State == core.PeerUp {
			r = p.rows.get(ids[i])
			wanted.peers = append(wanted.peers, ids[i])
		}
		out[i] = newMatrixRow(r, ids, i)
	}
	p.rows.request(wanted)
	return out
}

// newMatrixRow arranges the cells of r in the order of columns. self is the column of the gateway that r belongs to.
func newMatrixRow(r row, columns []core.GatewayID, self int) matrixRow {
	out := matrixRow{RTT: make([]int32, len(columns)), Loss: make([]int16, len(columns))}
	states := make([]byte, len(columns))
	for i, id := range columns {
		c := r.cells[id]
		states[i] = cmp.Or(c.state, cellUnknown)
		out.RTT[i] = c.rtt
		out.Loss[i] = c.loss
	}
	states[self] = cellSelf
	out.States = string(states)
	if len(r.cells) > 0 {
		out.Age = int(time.Since(r.requested).Seconds())
	}
	return out
}

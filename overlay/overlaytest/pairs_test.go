package overlaytest

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/natbox"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// place is where a gateway stands: behind which NATs, the outermost first, and what these come to.
type place struct {
	name               string
	nats               []NATOptions
	mapping, filtering Dependence
}

func places() []place {
	all := []place{
		{"public", nil, EndpointIndependent, EndpointIndependent},
		{"double", []NATOptions{{}, {}}, EndpointIndependent, AddressAndPortDependent},
		{"other ports", []NATOptions{{Ports: ChangePorts, Hairpin: true}}, EndpointIndependent, AddressAndPortDependent},
	}
	for m := EndpointIndependent; m <= AddressAndPortDependent; m++ {
		for f := EndpointIndependent; f <= AddressAndPortDependent; f++ {
			all = append(all, place{fmt.Sprintf("mapping %d, filtering %d", m, f), []NATOptions{{Mapping: m, Filtering: f}}, m, f})
		}
	}
	return all
}

// search is how long two gateways may look for each other.
const search = 10 * time.Second

func TestGatewaysBehindEachPairOfNATsMeet(t *testing.T) {
	t.Parallel()
	all := places()
	if testing.Short() {
		all = []place{all[0], all[len(all)-1]} // direct and relayed paths
	}
	for i, a := range all {
		for _, b := range all[i:] {
			t.Run(a.name+" and "+b.name, func(t *testing.T) {
				possible := natbox.Punchable(natbox.Options{Mapping: a.mapping, Filtering: a.filtering}, natbox.Options{Mapping: b.mapping, Filtering: b.filtering})
				checkMeeting(t, WorldOptions{Behind: map[int][]NATOptions{1: a.nats, 2: b.nats}}, possible)
			})
		}
	}
}

// way is how a gateway reaches another one.
type way struct{ up, relayed bool }

func (g *Gateway) wayTo(other *Gateway) way {
	for _, p := range g.mesh.Status().Peers {
		if p.Gateway == other.Name {
			return way{p.State == core.PeerUp, p.Relayed}
		}
	}
	return way{}
}

// checkMeeting lets gateways 1 and 2 look for each other, with a public one to meet at. What is possible is also what
// worlds demand of their gateways; where there is no direct way, the public one relays.
func checkMeeting(t *testing.T, o WorldOptions, possible bool) {
	t.Helper()
	o.Gateways, o.Network = 3, wide
	synctest.Test(t, func(t *testing.T) {
		w := NewWorld(t, o)
		defer w.Close()
		w.StartAll()
		time.Sleep(search)
		synctest.Wait()
		x, y := w.Gateway(1), w.Gateway(2)
		want := way{up: true, relayed: !possible}
		if there, back := x.wayTo(y), y.wayTo(x); there != want || back != want {
			t.Errorf("they reach each other so: %+v and %+v, want %+v", there, back, want)
		}
		if got := natsAllowDirectPath(x, y); got != possible {
			t.Errorf("the world takes it for possible: %v, want %v", got, possible)
		}
	})
}

// Two gateways behind the NAT of one provider or home (RFC 5128, section 3.3).
func TestNeighboursMeetInTheirLANOrByHairpin(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	home, symmetric := NATOptions{}, NATOptions{Symmetric: true}
	for _, c := range []struct {
		name    string
		hairpin bool
		a, b    []NATOptions // behind the NAT that they share
		want    bool
	}{
		{"one home", false, nil, nil, true},
		{"one home, one of them behind a router there", false, nil, []NATOptions{symmetric}, true},
		{"two homes, provider without hairpin", false, []NATOptions{home}, []NATOptions{home}, false},
		{"two homes, provider with hairpin", true, []NATOptions{home}, []NATOptions{home}, true},
		{"two homes, one symmetric, provider with hairpin", true, []NATOptions{home}, []NATOptions{symmetric}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			shared := []NATOptions{{Hairpin: c.hairpin}}
			checkMeeting(t, WorldOptions{
				Behind: map[int][]NATOptions{1: append(shared, c.a...), 2: append(shared, c.b...)}, Neighbours: []int{1, 2},
			}, c.want)
		})
	}
}

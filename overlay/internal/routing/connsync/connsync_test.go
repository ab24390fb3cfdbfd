package connsync

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi/peerapitest"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers/peerstest"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// table is a conntrack table, on a gateway that routes fd02::/16 and 10.2.0.0/16 into the mesh.
type table struct{ flows []hostnet.Flow }

func (*table) Denies() bool { return true }

func (t *table) Add(flows []hostnet.Flow) error { t.flows = append(t.flows, flows...); return nil }

func (t *table) Flows(each func(hostnet.Flow)) error {
	for _, f := range t.flows {
		each(f)
	}
	return nil
}

func (*table) Revise([]netip.Prefix, func(hostnet.Connection) hostnet.Revision) (int, error) {
	return 0, nil
}

func (*table) Routed(a netip.Addr) bool {
	return netip.MustParsePrefix("10.2.0.0/16").Contains(a) || netip.MustParsePrefix("fd02::/16").Contains(a)
}

func (*table) Site() *site.Model {
	return &site.Model{Self: site.Member{Attached: []record.Attached{{Prefix: netip.MustParsePrefix("10.7.66.7/32")}}}}
}

func flow(from, to string, tcp bool, timeout time.Duration) hostnet.Flow {
	return hostnet.Flow{From: netip.MustParseAddrPort(from), To: netip.MustParseAddrPort(to), TCP: tcp, Timeout: timeout}
}

// newPair returns two gateways of one site that know each other.
func newPair(t *testing.T) (locals [2]*peerstest.Local, services [2]*Service, tables [2]*table) {
	ca, network := peerstest.New().CA, peerapitest.Network{}
	for i, name := range []string{"gw-a", "gw-b"} {
		l := peerstest.Open(ca, ca.Gateway(name, "pair", "10.7.0.0/16"))
		api := network.Add(t.Context(), l.Self, l.Report, func(ctx context.Context, from trust.GatewayID, req peerapi.Request, resp *peerapi.Response) error {
			return services[i].HandleFlows(ctx, from, req, resp)
		})
		locals[i], tables[i] = l, new(table)
		services[i] = New(Config{
			Self: l.Self, Report: l.Report, Registry: l.Registry, Peers: l.Table, API: api, Routes: tables[i], Table: tables[i],
			Revocations: l.Revocations,
			Map:         meshtypes.PrefixMap{{LAN: netip.MustParsePrefix("192.168.1.0/24"), Mesh: netip.MustParsePrefix("10.7.7.0/24")}},
		})
	}
	for i, l := range locals {
		l.SetPath(l.Add(locals[1-i].Gateway.Record()).ID, "192.0.2.9:17946", true)
	}
	return locals, services, tables
}

func TestStandbyCopiesTheFlowsWhoseInitiatorIsKnown(t *testing.T) {
	_, services, tables := newPair(t)
	translated := func(from, as string) hostnet.Flow {
		f := flow(from, "10.2.0.9:5004", false, time.Minute)
		f.NATFrom = netip.MustParseAddr(as)
		return f
	}
	midstream := func(f hostnet.Flow) hostnet.Flow { f.Midstream = true; return f }
	mapped := flow("10.2.0.9:701", "10.7.7.5:2049", true, time.Hour)
	mapped.NATTo = netip.MustParseAddr("192.168.1.5")
	want := []hostnet.Flow{
		flow("10.7.0.5:40000", "10.2.0.9:5004", false, time.Minute),
		flow("10.7.0.5:700", "10.2.0.9:2049", true, time.Hour),
		flow("10.7.0.5:40000", "10.2.0.9:22", true, time.Hour),
		flow("10.2.0.9:40000", "10.7.0.5:53", false, time.Minute),
		translated("192.168.1.5:40000", "10.7.7.5"),
		mapped,
		flow("10.7.66.7:40000", "10.7.0.5:22", true, time.Hour), // of an attached peer
	}
	denied := flow("10.2.0.9:443", "10.7.0.5:40000", true, time.Hour)
	tables[0].flows = append(slices.Clone(want),
		denied, // the standby applies its own rules
		midstream(flow("10.2.0.9:444", "10.7.0.5:40000", true, time.Hour)),
		midstream(flow("10.7.0.5:50000", "10.2.0.9:22", true, time.Hour)),
		flow("10.7.1.5:40000", "10.7.0.5:22", true, time.Hour),         // between two LANs
		flow("192.168.1.6:40000", "10.2.0.9:5004", false, time.Minute), // should be mapped
		flow("10.2.0.9:701", "10.7.7.6:2049", true, time.Hour),         // should be mapped
		flow("10.7.0.5:40000", "192.0.2.1:53", false, time.Hour),       // not into the mesh
		flow("10.8.0.5:40000", "10.2.0.9:53", false, time.Hour),        // not granted
		flow("10.7.0.5:40000", "[fd02::9]:53", false, time.Hour))
	tables[0].flows[1].Timeout = 100 * maxTimeout
	want = append(want, denied)
	tables[0].flows = append(tables[0].flows, translated("172.17.0.2:40001", "10.7.0.1"), translated("172.17.0.2:40002", "10.7.7.1")) // of a container
	published, moved := flow("10.2.0.9:702", "10.7.0.1:8080", true, time.Hour), translated("172.17.0.2:40003", "10.7.0.1")
	published.NATTo, published.NATPorts, moved.NATPorts = netip.MustParseAddr("172.17.0.2"), [2]uint16{702, 80}, [2]uint16{1024, 5004}
	tables[0].flows = append(tables[0].flows, published, moved)
	want = append(want, flow("10.7.0.1:40001", "10.2.0.9:5004", false, time.Minute), translated("192.168.1.1:40002", "10.7.7.1"),
		flow("10.2.0.9:702", "10.7.0.1:8080", true, time.Hour), flow("10.7.0.1:1024", "10.2.0.9:5004", false, time.Minute))
	if answered, err := services[1].syncOnce(t.Context()); err != nil || !answered || !slices.Equal(tables[1].flows, want) {
		t.Errorf("got %v, %v, %v; want %v", tables[1].flows, answered, err, want)
	}
}

func TestGatewayThatStopsHandsOverItsNewestFlows(t *testing.T) {
	_, services, tables := newPair(t)
	tables[0].flows = []hostnet.Flow{flow("10.7.0.5:40000", "10.2.0.9:22", true, time.Hour)}
	if services[0].HandOver(t.Context()); !slices.Equal(tables[1].flows, tables[0].flows) {
		t.Errorf("the standby has %v, want %v", tables[1].flows, tables[0].flows)
	}
}

func TestGatewayThatReturnsTakesOverTheNewestFlows(t *testing.T) {
	_, services, tables := newPair(t)
	tables[1].flows = []hostnet.Flow{flow("10.7.0.5:40000", "10.2.0.9:53", false, time.Minute)}
	if services[0].TakeOver(t.Context()); !slices.Equal(tables[0].flows, tables[1].flows) {
		t.Errorf("the gateway has %v, want %v", tables[0].flows, tables[1].flows)
	}
}

func TestOutboundConnectionsAreRestoredOnceAfterAReboot(t *testing.T) {
	_, services, tables := newPair(t)
	outbound := flow("10.7.0.5:40000", "10.2.0.9:22", true, time.Hour)
	tables[0].flows = []hostnet.Flow{outbound, flow("10.2.0.9:40000", "10.7.0.5:22", true, time.Hour)}
	if err := services[0].store(); err != nil {
		t.Fatal(err)
	}
	for _, want := range [][]hostnet.Flow{{outbound}, nil} {
		tables[0].flows = nil
		if err := services[0].restore(); err != nil || !slices.Equal(tables[0].flows, want) {
			t.Errorf("got %v, %v; want %v", tables[0].flows, err, want)
		}
	}
}

func TestFlowsAreRefusedToOtherSitesAndLimited(t *testing.T) {
	locals, services, tables := newPair(t)
	l := locals[0]
	tables[0].flows = slices.Repeat([]hostnet.Flow{flow("10.7.0.5:1", "10.2.0.9:1", false, time.Minute)}, maxFlows+1)
	var resp peerapi.Response
	for _, id := range []trust.GatewayID{
		{9}, l.Add(l.CA.Gateway("gw-two", "two", "10.7.0.0/16").Record()).ID, l.Add(l.CA.Gateway("gw-c", "pair", "10.9.0.0/16").Record()).ID,
	} {
		if err := services[0].HandleFlows(t.Context(), id, peerapi.Request{}, &resp); !errors.Is(err, errOtherSite) || resp.Flows != nil {
			t.Errorf("%v got %d flows, %v", id, len(resp.Flows), err)
		}
		if err := services[0].HandleForwarding(id, func() *[2]peerapi.Forwarding { return new([2]peerapi.Forwarding) }, &resp); !errors.Is(err, errOtherSite) || resp.Forwarding != nil {
			t.Errorf("%v got %v, %v", id, resp.Forwarding, err)
		}
	}
	if err := services[0].HandleFlows(t.Context(), locals[1].Self.ID, peerapi.Request{}, &resp); err != nil || len(resp.Flows) != maxFlows {
		t.Errorf("the standby got %d flows, %v", len(resp.Flows), err)
	}
	end := netip.MustParseAddrPort("[fd02:ffff:ffff:ffff:ffff:ffff:ffff:ffff]:65535")
	if size := len(statetest.Must(json.Marshal(peerapi.TrackedFlow{From: end, To: end, Replied: true, Seconds: 1 << 31}))); (size+1)*maxFlows > peerapi.MaxResponse {
		t.Errorf("%d flows of %d bytes do not fit", maxFlows, size)
	}
}

func TestGatewayGetsCopiesBackOnlyAfterItsStart(t *testing.T) {
	_, services, tables := newPair(t)
	idle := flow("10.7.0.5:700", "10.2.0.9:2049", true, time.Hour)
	tables[0].flows = []hostnet.Flow{idle}
	tables[0].flows[0].Unreplied = true
	for round := range startRounds + 1 {
		tables[1].flows = nil
		if _, err := services[1].syncOnce(t.Context()); err != nil || slices.Contains(tables[1].flows, idle) != (round < startRounds) {
			t.Fatalf("round %d: got %v, %v", round, tables[1].flows, err)
		}
	}
}

// The other gateway may have forwarded the replies, and then takes the flow for an outbound flow.
func TestInboundUDPFlowIsCopiedWithoutAReply(t *testing.T) {
	_, services, tables := newPair(t)
	inbound := flow("10.2.0.9:700", "10.7.0.5:53", false, time.Minute)
	tables[0].flows = []hostnet.Flow{inbound, flow("10.7.0.5:702", "10.2.0.9:53", false, time.Minute)}
	for i := range tables[0].flows {
		tables[0].flows[i].Unreplied = true
	}
	services[1].answers = startRounds
	inbound.Unreplied = true
	if _, err := services[1].syncOnce(t.Context()); err != nil || !slices.Equal(tables[1].flows, []hostnet.Flow{inbound}) {
		t.Errorf("got %v, %v; want %v", tables[1].flows, err, inbound)
	}
}

// failing is a table that cannot be listed, and counts the attempts.
type failing struct {
	*table
	attempts atomic.Int32
}

func (f *failing) Flows(func(hostnet.Flow)) error {
	f.attempts.Add(1)
	return errors.ErrUnsupported
}

func TestOnlyRepeatedFailuresSlowTheCopiesDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		locals, services, tables := newPair(t)
		active := &failing{table: tables[0]}
		services[0].cfg.Table = active
		go func() { _ = services[1].Run(t.Context()) }() // it returns nil
		for _, pause := range []time.Duration{slowRounds*interval + interval/2, maxInterval - interval} {
			time.Sleep(pause) // virtual
			if got := active.attempts.Load(); got != slowRounds {
				t.Errorf("%d requests, want %d", got, slowRounds)
			}
		}
		services[1].RecordAccepted(locals[1].Add(locals[0].Gateway.Record()))
		if synctest.Wait(); active.attempts.Load() != slowRounds+1 {
			t.Error("a new record of the active gateway starts no copy")
		}
	})
}

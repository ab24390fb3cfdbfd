package core

import (
	"bytes"
	"encoding/json"
	"math/rand/v2"
	"net/netip"
	"reflect"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

func TestInterfaceIsTakenOverOnlyByTheSameGateway(t *testing.T) {
	id, cfg := GatewayID{1}, Config{Device: DeviceTUN}.withDefaults()
	same := takeoverState{Version: takeoverVersion, Gateway: id.String(), Interface: cfg.Interface, Datapath: cfg.Datapath}
	if err := same.check(cfg, id); err != nil {
		t.Errorf("the same gateway: %v", err)
	}
	for name, change := range map[string]func(*takeoverState){
		"version":   func(s *takeoverState) { s.Version++ },
		"gateway":   func(s *takeoverState) { s.Gateway = GatewayID{2}.String() },
		"interface": func(s *takeoverState) { s.Interface = "pm1" },
		"datapath":  func(s *takeoverState) { s.Datapath = DatapathKernel },
		"keepHost":  func(s *takeoverState) { s.KeepHost = true },
	} {
		other := same
		if change(&other); other.check(cfg, id) == nil {
			t.Errorf("another %s is accepted", name)
		}
	}
}

func randomTakeover(r *rand.Rand, cfg Config, id GatewayID) (*takeoverState, []byte) {
	s := &takeoverState{Version: takeoverVersion, Gateway: id.String(), Interface: cfg.Interface, Datapath: cfg.Datapath}
	for range r.IntN(4) {
		addr := netip.AddrFrom4([4]byte{10, byte(r.Uint32()), byte(r.Uint32()), 1})
		if r.IntN(2) == 0 {
			addr = netip.AddrFrom16([16]byte{0xfd, byte(r.Uint32()), 15: 1})
		}
		prefix := netip.PrefixFrom(addr, 8+r.IntN(25)).Masked()
		s.Peers = append(s.Peers, trust.ExchangeKey{byte(r.Uint32()), 31: byte(r.Uint32())})
		s.Routes, s.LAN = append(s.Routes, Route{Prefix: prefix}), append(s.LAN, LANRoute{Prefix: prefix, Via: addr})
	}
	data, _ := json.Marshal(s) // the caller compares it
	return s, data
}

// checkTakeover requires that data is refused, or is the state of this gateway and survives the next takeover.
func checkTakeover(t *testing.T, data []byte, cfg Config, id GatewayID) {
	s, err := parseTakeover(data, cfg, id)
	if err != nil {
		return
	}
	if s.Version != takeoverVersion || s.Gateway != id.String() || s.Interface != cfg.Interface {
		t.Fatalf("%q is accepted as %+v", data, s)
	}
	next, err := json.Marshal(s)
	if err != nil {
		t.Fatal(err)
	}
	if again, err := parseTakeover(next, cfg, id); err != nil || !reflect.DeepEqual(again, s) {
		t.Fatalf("%q: %+v comes back as %+v, %v", data, s, again, err)
	}
}

func TestTakeoverStateIsReadWholeOrRefused(t *testing.T) {
	id, cfg, r := GatewayID{1}, Config{Device: DeviceTUN}.withDefaults(), rand.New(rand.NewPCG(1, 2))
	for range 500 {
		want, data := randomTakeover(r, cfg, id)
		newer := bytes.Replace(data, []byte("{"), []byte(`{"unknown":[1],`), 1)
		if got, err := parseTakeover(newer, cfg, id); err != nil || !reflect.DeepEqual(got, want) {
			t.Fatalf("%s: got %+v, %v", newer, got, err)
		}
		cut := data[:r.IntN(len(data))]
		if _, err := parseTakeover(cut, cfg, id); err == nil {
			t.Fatalf("%s is accepted", cut)
		}
		data[r.IntN(len(data))] = byte(r.Uint32())
		checkTakeover(t, data, cfg, id)
	}
}

func FuzzTakeoverState(f *testing.F) {
	id, cfg, r := GatewayID{1}, Config{Device: DeviceTUN}.withDefaults(), rand.New(rand.NewPCG(1, 2))
	for range 4 {
		_, data := randomTakeover(r, cfg, id)
		f.Add(data)
	}
	f.Fuzz(func(t *testing.T, data []byte) { checkTakeover(t, data, cfg, id) })
}

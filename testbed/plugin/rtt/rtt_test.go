package rtt

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

const ms = time.Millisecond

func TestVerdicts(t *testing.T) {
	constant := func(rtt time.Duration) func(time.Duration) time.Duration {
		return func(time.Duration) time.Duration { return rtt }
	}
	// every gives each nth probe an RTT, and the others 200 ms.
	every := func(n, rtt time.Duration) func(time.Duration) time.Duration {
		return func(at time.Duration) time.Duration {
			return map[bool]time.Duration{true: rtt, false: 200 * ms}[at/(100*ms)%n == 0]
		}
	}
	link := func(l planetapi.Link) planetapi.Spec {
		l.From, l.To = "a", "b"
		return planetapi.Spec{Sites: []planetapi.Site{{Name: "a"}, {Name: "b"}}, Links: []planetapi.Link{l}}
	}
	near, far := link(planetapi.Link{Delay: "5ms"}), link(planetapi.Link{Delay: "100ms"})
	cut, added, ending := far, far, far
	cut.Partitions, added.DelayMode, ending.Duration = []planetapi.Partition{{At: "4s", For: "2s", Sites: []string{"a"}}}, planetapi.Add, "5s"
	for name, tt := range map[string]struct {
		spec     planetapi.Spec
		location string
		rtt      func(at time.Duration) time.Duration
		want     []string
	}{
		"1 ms":               {near, "b", constant(11 * ms), []string{"0 10 ok"}},
		"over 1 ms":          {near, "b", constant(11*ms + 1000), []string{"0 10 outside"}},
		"2 %":                {far, "b", constant(196 * ms), []string{"0 200 ok"}},
		"over 2 %":           {far, "b", constant(195 * ms), []string{"0 200 outside"}},
		"no reply":           {far, "b", constant(0), []string{"0 200 outside"}},
		"one site":           {far, "a", constant(30 * ms), []string{"0 0 outside"}},
		"close together":     {far, "a", constant(2 * ms), []string{"0 0 ok"}},
		"a few late":         {far, "b", every(25, 900*ms), []string{"0 200 ok"}},
		"many late":          {far, "b", every(5, 900*ms), []string{"0 200 outside"}},
		"a few lost":         {far, "b", every(40, 0), []string{"0 200 ok"}},
		"unplanned loss":     {far, "b", every(4, 0), []string{"0 200 outside"}},
		"planned loss":       {link(planetapi.Link{Delay: "100ms", Loss: "13%"}), "b", every(4, 0), []string{"0 200 ok"}},
		"loss is missing":    {link(planetapi.Link{Delay: "100ms", Loss: "30%"}), "b", constant(200 * ms), []string{"0 200 outside"}},
		"loss beside a rate": {link(planetapi.Link{Delay: "100ms", Rate: "1mbit"}), "b", every(4, 0), []string{"0 200 outside"}},
		"rate not reached":   {link(planetapi.Link{Delay: "100ms", Rate: "1mbit"}), "b", constant(250 * ms), []string{"0 200 outside"}},
		"one way":            {link(planetapi.Link{Delay: "5ms", OneWay: true}), "b", constant(5 * ms), []string{"0 5 ok"}},
		"jitter":             {link(planetapi.Link{Delay: "50ms", Jitter: "5ms"}), "b", constant(108 * ms), []string{"0 100 ok"}},
		"heavy loss":         {link(planetapi.Link{Loss: "99%"}), "b", constant(0), []string{"0 0 none"}},
		"added":              {added, "b", constant(300 * ms), []string{"0 200 ok"}},
		"not added":          {added, "b", constant(100 * ms), []string{"0 200 outside"}},
		"ended":              {ending, "b", constant(200 * ms), []string{"0 200 ok", "5 0 none"}},
		"partition leaks":    {cut, "b", constant(200 * ms), []string{"0 200 ok", "4 0 outside"}},
		"partition": {cut, "b", func(at time.Duration) time.Duration {
			if at > 4100*ms && at < 5900*ms { // the agent's clock differs a little
				return 0
			}
			return 200 * ms
		}, []string{"0 200 ok", "4 0 ok"}},
	} {
		network, _, err := tt.spec.Compile()
		if err != nil {
			t.Fatal(err)
		}
		start := time.Unix(1e9, 0)
		pods := []Pod{{Location: "a", Address: netip.MustParseAddr("10.0.0.1")}, {Location: tt.location, Address: netip.MustParseAddr("10.0.0.2")}}
		for at := -time.Second; at < 10*time.Second; at += 100 * ms {
			pods[1].Samples = append(pods[1].Samples, sidecar.Sample{To: pods[0].Address, Sent: start.Add(at), RTT: tt.rtt(at)})
		}
		pods[1].Samples = append(pods[1].Samples, sidecar.Sample{To: pods[0].Address, Sent: start.AddDate(1000, 0, 0)})
		var got []string
		for _, p := range Compare(Timeline{Network: network, Mode: tt.spec.DelayMode, Start: start}, pods) {
			got = append(got, fmt.Sprint(p.AtSeconds, p.TargetMs, " ", p.Verdict))
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}

func TestLossThatNoSinglePairShowsIsOutside(t *testing.T) {
	network, _, err := planetapi.Spec{Sites: []planetapi.Site{{Name: "a"}}, Links: []planetapi.Link{{From: "a", To: "a", Delay: "5ms"}}}.Compile()
	if err != nil {
		t.Fatal(err)
	}
	start := time.Unix(1e9, 0)
	for lossyPairs, want := range map[int]int{5: 29, 25: 4} {
		pods := make([]Pod, 30)
		for i := range pods {
			pods[i] = Pod{Location: "a", Address: netip.AddrFrom4([4]byte{10, 0, 0, byte(i)})}
			for at := time.Second; at <= 20*time.Second; at += time.Second {
				pods[i].Samples = append(pods[i].Samples, sidecar.Sample{To: pods[0].Address, Sent: start.Add(at), RTT: 10 * ms})
			}
			if i <= lossyPairs {
				pods[i].Samples[0].RTT = 0
			}
		}
		if within, _ := Count(Compare(Timeline{Network: network, Start: start}, pods)); within != want {
			t.Errorf("%d pairs lost one probe: %d pairs are within the tolerance, want %d", lossyPairs, within, want)
		}
	}
}

package netlab

import (
	"strings"
	"testing"
	"time"
)

func TestLinkFaultsNameTheField(t *testing.T) {
	if got := (Link{Delay: time.Second, Jitter: time.Second, Loss: 1, Reorder: 1, Rate: minLinkRate, MTU: 68}).faults(); got != nil {
		t.Errorf("got %q for a good link", got)
	}
	bad := Link{Delay: -1, Jitter: time.Hour, Loss: 1.5, Reorder: -0.1, Rate: 10, MTU: 20}
	got := bad.faults()
	for i, field := range []string{"Delay", "Jitter", "Loss", "Reorder", "Rate", "MTU"} {
		if i >= len(got) || !strings.HasPrefix(got[i], field+" ") {
			t.Errorf("got %q, want a fault of each field", got)
		}
	}
	topology := Reference()
	topology.Host("gw10").Interfaces[1].Out.Loss = 2
	topology.Host("gw20").Interfaces[0].In.MTU = 7
	err := topology.Validate()
	for _, want := range []string{"host gw10 interface eth1: Out: Loss 2", "host gw20 interface eth0: In: MTU 7"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v\nwithout %q", err, want)
		}
	}
}

func TestLinkTellsWhatItDoes(t *testing.T) {
	for _, c := range []struct {
		link Link
		want string
	}{
		{Link{}, "no faults"},
		{Cut, "loss 100%"},
		{Link{Delay: 20 * time.Millisecond}, "delay 20ms"},
		{
			Link{Delay: 20 * time.Millisecond, Jitter: 5 * time.Millisecond, Loss: 0.01, Reorder: 0.002, Rate: 2_500_000, MTU: 1300},
			"delay 20ms ±5ms, loss 1%, reorder 0.2%, 2.5 Mbit/s, mtu 1300",
		},
	} {
		if got := c.link.String(); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
	topology := Reference()
	topology.Host("gw10").Interfaces[0].Out = Link{Loss: 0.5}
	lan := &topology.Host("gw10").Interfaces[1]
	lan.Out, lan.In = Link{MTU: 900}, Link{MTU: 900}
	for _, want := range []string{"out: loss 50%", "both ways: mtu 900"} {
		if got := topology.String(); strings.Count(got, want) != 1 {
			t.Errorf("got\n%s\nwithout %q", got, want)
		}
	}
}

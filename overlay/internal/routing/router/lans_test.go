package router

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// lanLab is a gateway whose LAN can be in different states, and a clock.
type lanLab struct {
	t      *testing.T
	w      LANs
	now    time.Time
	prefix netip.Prefix
	host   hostnet.Facts
}

func newLANLab(t *testing.T) *lanLab {
	l := &lanLab{t: t, now: time.Unix(1e9, 0), prefix: netip.MustParsePrefix("192.168.1.0/24")}
	l.host = hostnet.Facts{
		Interfaces: []hostnet.Interface{
			{Name: "wan0", Index: 1, Up: true, Running: true, Addresses: []hostnet.Address{{Prefix: netip.MustParsePrefix("10.4.0.1/24")}}},
			{Name: "lan0", Index: 2, Up: true, Running: true, Addresses: []hostnet.Address{{Prefix: netip.MustParsePrefix("192.168.1.1/24")}}},
		},
		Routes: hostnet.NewRouteTable(hostnet.HostRoute{Prefix: netip.MustParsePrefix("0.0.0.0/0"), Interface: "wan0"}),
	}
	return l
}

// after lets time pass, updates whenever that is due, and reports whether the LAN is lost then.
func (l *lanLab) after(d time.Duration) bool {
	l.t.Helper()
	for end := l.now.Add(d); ; {
		lost, _ := l.w.update(l.now, []netip.Prefix{l.prefix}, l.host)
		wait := l.w.UntilNextTimer(l.now, end.Sub(l.now))
		if l.now.Equal(end) {
			return len(lost) > 0
		}
		l.now = l.now.Add(wait)
	}
}

func (l *lanLab) cable(plugged bool) { l.host.Interfaces[1].Running = plugged }

func TestLostLANIsTheLastResort(t *testing.T) {
	for name, lose := range map[string]func(*lanLab){
		"lan0 has no carrier":  func(l *lanLab) { l.cable(false) },
		"lan0 is switched off": func(l *lanLab) { l.host.Interfaces[1].Up, l.host.Interfaces[1].Running = false, false },
		"lan0 is gone":         func(l *lanLab) { l.host.Interfaces = l.host.Interfaces[:1] },
	} {
		t.Run(name, func(t *testing.T) {
			l := newLANLab(t)
			if l.after(time.Minute) || l.warning() != "" {
				t.Fatal("lost from the start: ", l.warning())
			}
			before := l.host.Interfaces
			l.host.Interfaces = append([]hostnet.Interface(nil), before...)
			lose(l)
			if l.after(lanGrace / 2) {
				t.Error("lost at once: an interface that is reconfigured would cause a failover")
			}
			if !l.after(lanGrace) {
				t.Error("not lost")
			}
			if got := l.w.Priority(l.prefix, 3); got != LastResort {
				t.Errorf("announced with priority %d", got)
			}
			if w := l.warning(); !strings.Contains(w, "192.168.1.0/24 is not reached from here: "+name) {
				t.Errorf("warning %q", w)
			}
			l.host.Interfaces = before
			if !l.after(lanHold / 2) {
				t.Error("back at once")
			}
			if l.after(lanHold) || l.w.Priority(l.prefix, 3) != 3 || l.warning() != "" || l.w.Why(l.prefix) != "announced here" {
				t.Error("not back: ", l.w.Why(l.prefix))
			}
		})
	}
}

// A gateway that starts without its LAN does not take the traffic first.
func TestLANThatIsLostFromTheStart(t *testing.T) {
	l := newLANLab(t)
	l.cable(false)
	if !l.after(0) {
		t.Error("not lost")
	}
}

func TestFlappingLinkIsDamped(t *testing.T) {
	l := newLANLab(t)
	moves, lost := 0, false
	for range 24 * 60 * 3 { // every 20 s, for a day
		for _, plugged := range []bool{false, true} {
			l.cable(plugged)
			if now := l.after(10 * time.Second); now != lost {
				moves, lost = moves+1, now
			}
		}
	}
	if moves > 10 {
		t.Errorf("the site moved %d times in a day", moves)
	}
	if l.after(lanHoldMax + time.Second) {
		t.Error("not back after the cable was fixed")
	}
	l.after(lanForget + time.Minute)
	l.cable(false)
	l.after(time.Minute)
	l.cable(true)
	if l.after(lanHold + time.Second) {
		t.Error("old losses are not forgotten")
	}
}

// Behind a router, a prefix has no interface that could say anything.
func TestPrefixBehindARouterIsNotJudged(t *testing.T) {
	l := newLANLab(t)
	l.prefix = netip.MustParsePrefix("10.20.0.0/16")
	if l.after(time.Hour) {
		t.Error("lost")
	}
}

// An uplink with an address in a large prefix does not stand for its LAN.
func TestUplinkIsNoLANUnlessItIsTheOnly(t *testing.T) {
	l := newLANLab(t)
	l.prefix = netip.MustParsePrefix("0.0.0.0/1")
	l.host.Interfaces[1].Addresses[0].Prefix = netip.MustParsePrefix("10.9.0.1/24")
	l.cable(false)
	if !l.after(time.Minute) {
		t.Error("the LAN is gone, the uplink is not it")
	}
	l = newLANLab(t)
	l.prefix = netip.MustParsePrefix("10.4.0.0/24") // one leg only
	if l.after(time.Minute) {
		t.Error("lost")
	}
}

func TestDrainedGatewayIsPreferredOnlyToOneWithoutItsLAN(t *testing.T) {
	l := newLANLab(t)
	l.w.SetDrained(true)
	if l.after(time.Minute); l.w.Priority(l.prefix, 3) != DrainedPriority || !strings.Contains(l.w.Why(l.prefix), "drained") {
		t.Errorf("drained: priority %d, %s", l.w.Priority(l.prefix, 3), l.w.Why(l.prefix))
	}
	l.cable(false)
	if l.after(time.Minute); l.w.Priority(l.prefix, 3) != LastResort {
		t.Errorf("drained and without a LAN: priority %d", l.w.Priority(l.prefix, 3))
	}
}

func TestDeletedLANRouteIsNoLostLAN(t *testing.T) {
	for _, tt := range []struct{ own, running, lost bool }{{true, true, false}, {true, false, true}, {false, true, true}} {
		l := newLANLab(t)
		l.prefix = netip.MustParsePrefix("10.128.0.0/18")
		before, route := l.host, hostnet.HostRoute{Prefix: netip.MustParsePrefix("10.128.1.0/24"), Interface: "lan0"}
		if tt.own {
			l.host.LAN = append(l.host.LAN, route)
		} else {
			l.host.Routes = l.host.Routes.With(route)
		}
		l.after(time.Minute)
		l.host = before
		l.cable(tt.running)
		if lost := l.after(time.Minute); lost != tt.lost || strings.Contains(l.warning(), "is gone") {
			t.Errorf("%+v: lost: %v, warning %q", tt, lost, l.warning())
		}
	}
}

func TestBridgeWithoutContainersIsOnlyANote(t *testing.T) {
	for class, note := range map[hostnet.Virtual]bool{hostnet.NotVirtual: false, hostnet.VirtualNetwork: true} {
		l := newLANLab(t)
		l.host.Interfaces[1].Virtual = class
		l.cable(false)
		lost := l.after(time.Minute)
		if found := l.w.warnings(l.host); !lost || len(found) != 1 || found[0].Note != note {
			t.Errorf("class %v: lost: %v, findings %#v, want one finding with Note %v", class, lost, found, note)
		}
	}
}

func (l *lanLab) warning() (text string) {
	for _, f := range l.w.warnings(hostnet.Facts{}) {
		text += f.String()
	}
	return text
}

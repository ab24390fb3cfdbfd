package openvpn

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

func TestStrangersResetsDoNotKeepTheRouterOut(t *testing.T) {
	for name, addresses := range map[string]int{"one address": 1, "forged addresses": 250} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := newMemNet()
				c, s := tlsPair(t, m)
				s.Remote = ""
				es := mustOpen(t, s)
				for i := 0; es.Status().State != StateUp; i++ {
					switch i {
					case 100:
						mustOpen(t, c)
					case 400:
						t.Fatalf("the router was kept out for 30 s: %v", es.Status().Counters.Dropped)
					}
					p := controlPacket{op: opResetClient, sid: newSessionID()}
					from := netip.AddrPortFrom(netip.AddrFrom4([4]byte{198, 18, 0, byte(i % addresses)}), 666)
					m.send(from, addrB, newWrapping(s.TLS, s.Digest).seal(p.first(), p.sid, 0, 0, p.body()))
					time.Sleep(100 * time.Millisecond) // virtual
				}
				mustPassBoth(t, c, s)
			})
		})
	}
}

func TestCookieIsForOneAddressSessionAndMinute(t *testing.T) {
	c, now := &tlsChannel{cookieCheck: newCookieCheck(), cfg: new(TLS)}, time.Now()
	from, sid := path{addr: addrA}, newSessionID()
	for name, cookie := range map[string]sessionID{
		"right":           c.cookieCheck.cookie(from, sid, now.Add(-cookieLife)),
		"guessed":         newSessionID(),
		"another address": c.cookieCheck.cookie(path{addr: addrB}, sid, now),
		"another session": c.cookieCheck.cookie(from, newSessionID(), now),
		"old":             c.cookieCheck.cookie(from, sid, now.Add(-2*cookieLife)),
	} {
		if _, err := c.verifyCookie(from, &controlPacket{op: opAck, sid: sid, acks: []uint32{0}, ackSID: cookie}, now); (err == nil) != (name == "right") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

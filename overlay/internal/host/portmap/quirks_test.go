package portmap

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// replacing changes words in what a router answers, and in what it is asked.
func replacing(next http.Handler, asked, answered *strings.Replacer) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		text := asked.Replace(string(body))
		r.Body, r.ContentLength = io.NopCloser(strings.NewReader(text)), int64(len(text))
		answer := httptest.NewRecorder()
		next.ServeHTTP(answer, r)
		w.WriteHeader(answer.Code)
		_, _ = answered.WriteString(w, answer.Body.String())
	})
}

var same = strings.NewReplacer()

func TestRoutersThatOthersHaveMet(t *testing.T) {
	const service = "<service>\n<serviceType>urn:schemas-upnp-org:service:WANIPConnection:1</serviceType><controlURL>/voice</controlURL></service>"
	for name, build := range map[string]func(*igd) http.Handler{
		"error 402 for a lease": func(g *igd) http.Handler {
			g.permanent = true
			return replacing(g, same, strings.NewReplacer(">725<", ">402<"))
		},
		"services of the DSL Forum": func(g *igd) http.Handler {
			return replacing(g, same, strings.NewReplacer("schemas-upnp-org:service", "dslforum-org:service"))
		},
		"a private uplink before the public one": func(g *igd) http.Handler {
			g.description = strings.Replace(fmt.Sprintf(igdDescription, "", "/control"), "<serviceList>", "<serviceList>"+service, 1)
			mux := http.NewServeMux()
			mux.Handle("/", g)
			mux.Handle("/voice", replacing(new(igd), same, strings.NewReplacer("25.0.0.1", "10.64.0.7")))
			return mux
		},
		"a floating address": func(g *igd) http.Handler {
			g.location = "http://192.168.1.251:5000/desc.xml" // the same server answers at the gateway's address
			return g
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := new(igd)
				l := &lan{udp: g.search, http: map[string]http.Handler{igdAddress: build(g)}}
				m := New(Config{Port: 17946, Route: func() Route { return atHome }, Network: l})
				m.step(t.Context())
				if s := m.State(); s.External != netip.MustParseAddrPort("25.0.0.1:17946") {
					t.Errorf("no mapping: %s", s.Why)
				}
				l.asksOnlyTheRouter(t)
			})
		})
	}
}

// RFC 6886, section 3.3, and RFC 6887, section 11.2.1: a mapping is renewed at half of what was
// granted. NAT-PMP has no least lifetime.
func TestShortLeaseIsRenewedBeforeItEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const granted = 45
		var ends time.Time
		l := &lan{udp: func(to netip.AddrPort, question []byte) []datagram {
			if to.Port() != serverPort || question[0] != 0 {
				return nil
			}
			answer := grant(question, "25.0.0.1:17946")
			if question[1] == pmpMap {
				binary.BigEndian.PutUint32(answer[12:], granted)
				ends = time.Now().Add(granted * time.Second)
			}
			return []datagram{{to, answer}}
		}}
		m, lapsed := New(Config{Port: 17946, Route: func() Route { return atHome }, Network: l}), time.Duration(0)
		for range 120 {
			m.step(t.Context())
			if m.State().External.IsValid() && !time.Now().Before(ends) {
				lapsed += routeCheckInterval
			}
			time.Sleep(routeCheckInterval) // virtual
		}
		if lapsed > 0 {
			t.Errorf("for %v of ten minutes an address was announced that the router had let go", lapsed)
		}
	})
}

// RFC 6887, section 11.2.1: a renewal names the address and the port that were granted.
func TestRenewalNamesTheOuterAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var last []byte
		l := &lan{udp: func(to netip.AddrPort, question []byte) []datagram {
			last = bytes.Clone(question)
			return []datagram{{to, grant(question, "25.0.0.1:17946")}}
		}}
		m := New(Config{Port: 17946, Route: func() Route { return atHome }, Network: l})
		m.step(t.Context())
		time.Sleep(lifetime / 2) // virtual
		m.step(t.Context())
		if got := netip.AddrFrom16([16]byte(last[44:])).Unmap(); got != m.State().External.Addr() {
			t.Errorf("the renewal suggests %v, want %v", got, m.State().External.Addr())
		}
	})
}

func TestUPnPRoutersThatAnswerTheSearchDifferently(t *testing.T) {
	permanent := netip.MustParseAddrPort("192.168.1.251:1900")
	for name, search := range map[string]func(g *igd, to netip.AddrPort, question []byte) []datagram{
		"from its permanent address": func(g *igd, to netip.AddrPort, question []byte) (out []datagram) {
			g.location = "http://192.168.1.251:5000/desc.xml"
			g.description = fmt.Sprintf(igdDescription, "<URLBase>http://192.168.1.251:5000/</URLBase>", "/control")
			for _, d := range g.search(to, question) {
				out = append(out, datagram{permanent, d.b})
			}
			return out
		},
		"only for the DSL Forum's device": func(g *igd, to netip.AddrPort, question []byte) []datagram {
			if !bytes.Contains(question, []byte(dslForumDevice)) {
				return nil
			}
			return g.search(to, question)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := new(igd)
				l := &lan{udp: func(to netip.AddrPort, q []byte) []datagram { return search(g, to, q) }, http: map[string]http.Handler{igdAddress: g}}
				m := New(Config{Port: 17946, Route: func() Route { return atHome }, Network: l})
				m.step(t.Context())
				if s := m.State(); !s.External.IsValid() || len(g.entries) != 1 {
					t.Errorf("no mapping: %s", s.Why)
				}
				l.asksOnlyTheRouter(t)
			})
		})
	}
}

func TestUPnPRequestsAreInTheNamespaceOfTheService(t *testing.T) {
	for _, kind := range wanTypes {
		synctest.Test(t, func(t *testing.T) {
			g := &igd{description: strings.Replace(fmt.Sprintf(igdDescription, "", "/control"), wanTypes[1], kind, 1)}
			l := &lan{udp: g.search, http: map[string]http.Handler{igdAddress: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if action := r.Header.Get("SOAPACTION"); r.Method == http.MethodPost && !strings.HasPrefix(action, `"`+kind+"#") {
					t.Errorf("%s is sent %s", kind, action)
				}
				g.ServeHTTP(w, r)
			})}}
			u := &upnp{udpClient: &udpClient{network: l, count: l.count}, port: 17946}
			if _, err := u.acquire(t.Context(), atHome, wanted); err != nil {
				t.Errorf("%s: %v", kind, err)
			}
		})
	}
}

func TestUPnPMappingIsKeptWithFewWrites(t *testing.T) {
	for name, row := range map[string]struct {
		granted string // in place of 600 s
		writes  int    // in ten minutes
	}{"as requested": {"600", 3}, "shortened": {"45", 30}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g, writes := new(igd), 0
				shortening := replacing(g, strings.NewReplacer(">600<", ">"+row.granted+"<"), same)
				server := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					if strings.Contains(r.Header.Get("SOAPACTION"), "#AddPortMapping") {
						writes++
					}
					shortening.ServeHTTP(w, r)
				})
				l := &lan{udp: g.search, http: map[string]http.Handler{igdAddress: server}}
				m := New(Config{Port: 17946, Route: func() Route { return atHome }, Network: l})
				pass := func(d time.Duration) {
					for range d / routeCheckInterval {
						m.step(t.Context())
						time.Sleep(routeCheckInterval) // virtual
					}
				}
				pass(10 * time.Minute)
				if s := m.State(); writes != row.writes || !s.Until.After(time.Now()) {
					t.Errorf("%d writes and %+v, want %d and a current lease", writes, s, row.writes)
				}

				g.entries = nil // its firewall is reloaded
				if pass(refreshInterval); len(g.entries) != 1 {
					t.Error("a lost mapping is not restored")
				}
				g.entries, g.location = nil, "http://192.168.1.1:5001/desc.xml" // it restarts
				l.http = map[string]http.Handler{"192.168.1.1:5001": server}
				if pass(refreshInterval); len(g.entries) != 1 {
					t.Error("the mapping is not restored at the new port of the service")
				}
			})
		})
	}
}

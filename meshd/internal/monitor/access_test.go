package monitor

import (
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// organisations has the owner of each address.
type organisations map[string]string

func (o organisations) WhoIs(addr netip.Addr) (core.Caller, error) {
	if name, ok := o[addr.String()]; ok {
		return core.Caller{Organisation: name}, nil
	}
	return core.Caller{}, core.ErrUnknownGateway
}

func TestForeignHostsAndOtherOrganisationsAreRefused(t *testing.T) {
	const loopback, own, local = "127.0.0.1:9946", "[fd00::1]:9946", "127.0.0.1:50000"
	const allowed, foreignHost, foreignClient = http.StatusNoContent, http.StatusMisdirectedRequest, http.StatusForbidden
	mesh := organisations{"fd00::1": "planet", "fd00::2": "planet", "fd00::3": "other"}
	for _, c := range []struct {
		listener, client, host string
		want                   int
	}{
		{loopback, local, loopback, allowed},
		{loopback, local, "LOCALHOST:8080", allowed}, // ssh -L
		{loopback, local, "[::1]", allowed},
		{loopback, local, "example.org:9946", foreignHost},
		{loopback, local, "localhost.example.org", foreignHost},
		{loopback, local, "127.0.0.1.example.org:9946", foreignHost},
		{loopback, local, "192.0.2.1:9946", foreignHost},
		{loopback, local, "0.0.0.0:9946", foreignHost},
		{loopback, local, "", foreignHost},
		{own, "[fd00::1]:50000", "localhost:9946", allowed},
		{own, "[fd00::2]:50000", own, allowed},
		{own, "[fd00::2]:50000", "[fd00::2]:9946", foreignHost},
		{own, "[fd00::2]:50000", "example.org", foreignHost},
		{own, "[fd00::3]:50000", own, foreignClient},
		{own, "[fd00::4]:50000", own, foreignClient},
		{own, "", own, foreignClient},
		{"[fd00::9]:9946", "[fd00::4]:50000", "[fd00::9]:9946", foreignClient}, // this gateway was revoked
	} {
		r, w := httptest.NewRequest(http.MethodGet, "/", nil), httptest.NewRecorder()
		r.RemoteAddr, r.Host = c.client, c.host
		next := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(allowed) })
		access{netip.MustParseAddrPort(c.listener), mesh, next}.ServeHTTP(w, r)
		if w.Code != c.want || w.Header().Get("Content-Security-Policy") != securityPolicy {
			t.Errorf("%+v: got status %d, header %v", c, w.Code, w.Header())
		}
	}
}

type fixedStatus core.Status

func (f fixedStatus) Status() core.Status { return core.Status(f) }

func TestTargetsArePermanentMembersOfThisOrganisation(t *testing.T) {
	addr, w := netip.MustParseAddr, httptest.NewRecorder()
	targets{fixedStatus{Self: core.SelfStatus{Gateway: "a", Overlay: addr("fd00::1")}, Peers: []core.PeerStatus{
		{Gateway: "b", Overlay: addr("fd00::2"), State: core.PeerUnreachable},
		{Organisation: "other"}, {Ephemeral: true}, {State: core.PeerLeft}, {State: core.PeerRevoked}, {State: core.PeerUnreachable,
			Intermittent: true},
	}}, 9946}.ServeHTTP(w, nil)
	const want = `[{"targets":["[fd00::1]:9946"],"labels":{"instance":"a"}},{"targets":["[fd00::2]:9946"],"labels":{"instance":"b"}}]`
	if got := strings.TrimSpace(w.Body.String()); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

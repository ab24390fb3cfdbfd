package ctl

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestHealthRefusesAQueryThatItCannotAnswer(t *testing.T) {
	s := &Server{Mesh: newFakeMesh(t), RouteSets: new(fakeKeeper), Overview: noPeers{}}
	handler := s.handler(t.Context(), []route{GetHealth})
	for query, want := range map[string]int{
		"":                       http.StatusOK,
		"prefix=192.168.10.0/24": http.StatusOK,
		"prefix=192.168.10.0":    http.StatusBadRequest,
		"prefix=":                http.StatusBadRequest,
		"prefix=%zz":             http.StatusBadRequest,
		"prefx=192.168.10.0/24":  http.StatusBadRequest,
	} {
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/v1/health?"+query, nil))
		if w.Code != want {
			t.Errorf("query %q: status %d, want %d: %s", query, w.Code, want, w.Body)
		}
	}
}

func TestHealthNamesTheHostOfAFix(t *testing.T) {
	s := Status{Status: core.Status{Findings: []core.Finding{
		{Check: check.DuplicateIdentity, Cause: "two machines", Command: "meshd leave", Host: "gw-copy"},
	}}}
	if h := s.Health(nil); h.Healthy || h.Hint != "on gw-copy: meshd leave" {
		t.Errorf("health is %+v", h)
	}
}

// silentExit is a gateway whose exit gateway has warnings, and never sends them.
type silentExit struct {
	Mesh
	noPeers
}

func (silentExit) Status() core.Status {
	return core.Status{
		Self:  core.SelfStatus{ExitNode: "hq", ExitGateway: "gw-hq"},
		Peers: []core.PeerStatus{{Gateway: "gw-hq", Site: "hq", State: core.PeerUp, HasWarnings: true}},
	}
}

func (silentExit) PeerFindings(ctx context.Context) []core.GatewayFindings {
	<-ctx.Done()
	return nil
}

func TestSilentExitGatewayDoesNotFailOrDelayTheHealthCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Server{Mesh: silentExit{}, RouteSets: new(fakeKeeper), Overview: silentExit{}}
		start := time.Now()
		_, err := s.health(t.Context(), HealthRequest{Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.10.0/24")}})
		if waited := time.Since(start); err != nil || waited > 0 {
			t.Errorf("with a prefix: error %v after %v", err, waited)
		}
		verdict, err := s.health(t.Context(), HealthRequest{})
		if waited := time.Since(start); err != nil || !verdict.Healthy || len(verdict.Unknown) != 1 || waited >= HealthLimit {
			t.Errorf("without a prefix: %+v, %v after %v", verdict, err, waited)
		}
	})
}

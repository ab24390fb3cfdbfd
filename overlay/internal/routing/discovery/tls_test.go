package discovery

import (
	"context"
	"net/netip"
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// tlsCandidates is prober and port. It keeps all TLS paths that were set.
type tlsCandidates struct {
	candidates
	paths []via.Path
}

func (c *tlsCandidates) SetTLSPaths(_ trust.GatewayID, paths []via.Path) {
	c.paths = append(c.paths, paths...)
}
func (*tlsCandidates) TLSPath(to netip.AddrPort) via.Path { return via.TLS(to) }

func TestRelayIsDialledAtAPrivateAddressOnlyIfThatIsASeedOrValidated(t *testing.T) {
	for name, row := range map[string]struct {
		endpoint, seed, resolved, validated string
		dialled                             bool
	}{
		"public":                    {endpoint: "198.51.100.1:17946", dialled: true},
		"private":                   {endpoint: "10.4.0.1:17946"},
		"a seed":                    {endpoint: "10.4.0.1:17946", seed: "10.4.0.1:17946", dialled: true},
		"a seed with a host name":   {endpoint: "10.4.0.1:17946", resolved: "10.4.0.1", dialled: true},
		"beside a seed":             {endpoint: "10.4.0.2:17946", seed: "10.4.0.1:17946"},
		"validated":                 {endpoint: "10.4.0.1:17946", validated: "10.4.0.1:17946", dialled: true},
		"validated at another host": {endpoint: "10.4.0.2:17946", validated: "10.4.0.1:17946"},
		"a seed on loopback":        {endpoint: "127.0.0.1:17946", seed: "127.0.0.1:17946"},
	} {
		cfg, endpoint := Config{Virtual: true}, netip.MustParseAddrPort(row.endpoint)
		if row.seed != "" {
			cfg.Seeds = []netip.AddrPort{netip.MustParseAddrPort(row.seed)}
		}
		if row.resolved != "" {
			cfg.SeedNames, cfg.LookupHost = []string{"gw.example.org:17946"}, func(context.Context, string) ([]netip.Addr, error) {
				return []netip.Addr{netip.MustParseAddr(row.resolved)}, nil
			}
		}
		s, l, _, probed := newService(cfg)
		got := &tlsCandidates{candidates: probed}
		s.cfg.Port, s.cfg.Prober = got, got
		r := l.Add(l.CA.Gateway("gw-relay", "three").Record(func(r *record.Record) {
			r.Endpoints, r.TLS, r.Capabilities = []netip.AddrPort{endpoint}, 8443, record.Relays
		}))
		r.Chain.Certificate.Permissions |= trust.MayRelay
		if row.validated != "" {
			l.SetPath(r.ID, row.validated, false)
		}
		if row.resolved != "" {
			s.refreshName(t.Context(), s.resolver.names[0])
		} else {
			s.UpdateCandidates(r)
		}
		var want []via.Path
		if row.dialled {
			want = []via.Path{via.TLS(netip.AddrPortFrom(endpoint.Addr(), 8443))}
		}
		if !slices.Equal(got.paths, want) {
			t.Errorf("%s: TLS paths %v, want %v", name, got.paths, want)
		}
	}
}

package hostnet

import (
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/meshdstate"
)

// decodeJournal refuses a file that it cannot encode again, so a journal that opens is whole.
func TestStoredJournalsOfEveryReleaseOpenWhole(t *testing.T) {
	meshdstate.Each(t, meshdstate.Hostnet, func(t *testing.T, g meshdstate.Gateway, dir string) {
		var status struct {
			Self struct {
				Interface string
				Overlay   netip.Addr
			}
			RouteSets []struct {
				LAN []struct {
					Prefix netip.Prefix
					Via    netip.Addr
				}
			}
		}
		g.Answer(t, "/v1/status", &status)
		for _, name := range g.StateFiles(meshdstate.Hostnet) {
			data, err := os.ReadFile(filepath.Join(dir, meshdstate.StateDir, name))
			if err != nil {
				t.Fatal(err)
			}
			j, err := decodeJournal(data)
			if err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			if link, attached := strings.CutPrefix(strings.TrimSuffix(name, ".journal"), "hostnet-"); attached {
				if j.link != link || j.empty() {
					t.Errorf("%s has %+v, want the changes of %s", name, j, link)
				}
				continue
			}
			var routes []lanRoute
			for _, set := range status.RouteSets {
				for _, r := range set.LAN {
					routes = append(routes, lanRoute{r.Prefix, r.Via, "lan0"})
				}
			}
			hasAddress := slices.Contains(j.addresses, netip.PrefixFrom(status.Self.Overlay, 128))
			if j.link != status.Self.Interface || !hasAddress || !slices.Equal(j.lan, routes) || len(j.settings) == 0 {
				t.Errorf("%s has %+v; want settings, and the interface, address and LAN routes of %+v", name, j, status)
			}
		}
	})
}

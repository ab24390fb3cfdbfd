package overlay_test

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay"
)

func TestProgramOpensAtMostSixUDPSockets(t *testing.T) {
	store := new(overlay.MemStore)
	if _, err := overlay.Init(store, overlay.InitRequest{Mesh: "test", Site: "app"}); err != nil {
		t.Fatal(err)
	}
	m, err := overlay.Open(t.Context(), overlay.Config{Store: store, LocalAddrs: func() []netip.Addr { return nil }})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	n, port := 0, fmt.Sprintf(":%04X", m.Status().Self.Port)
	for _, table := range []string{"/proc/net/udp", "/proc/net/udp6"} {
		text, _ := os.ReadFile(table) // the host may lack a family
		for line := range strings.Lines(string(text)) {
			if strings.HasSuffix(strings.Fields(line)[1], port) {
				n++
			}
		}
	}
	if n == 0 || n > 6 {
		t.Errorf("%d sockets have the port, want 1 to 6", n)
	}
}

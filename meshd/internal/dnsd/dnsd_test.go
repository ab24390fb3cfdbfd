package dnsd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

type fakeMesh struct {
	Mesh
	names atomic.Pointer[core.Names]
}

func (m *fakeMesh) Publish(n core.Names) error { m.names.Store(&n); return nil }

func (*fakeMesh) Serve(ctx context.Context, udp net.PacketConn, tcp net.Listener) error {
	<-ctx.Done()
	_, _ = udp.Close(), tcp.Close()
	return nil
}

func TestHostsFileIsFollowed(t *testing.T) {
	file := filepath.Join(t.TempDir(), "hosts")
	synctest.Test(t, func(t *testing.T) {
		mesh := new(fakeMesh)
		s := Start(mesh, conf.DNS{HostsFile: file}, "", slog.New(slog.DiscardHandler))
		defer s.Close()
		if got := fmt.Sprint(s.Warnings()); !strings.Contains(got, "the hosts file is not read") {
			t.Errorf("without the file: warnings %s", got)
		}
		for _, step := range []struct{ text, names, warning string }{
			{"127.0.0.1 localhost\nfe00::0 ip6-localnet\nff02::1 ip6-allnodes\n10.0.0.5\tNAS files # disks\r\n", "[{nas 10.0.0.5} {files 10.0.0.5}]", "[]"},
			{"# old Mac\r10.0.0.5 nas\r10.0.0.6 pc\r", "[{nas 10.0.0.5} {pc 10.0.0.6}]", "[]"},
			{"10.0.0.6 nas\n10.0.0.300 pc\n", "[{nas 10.0.0.6}]", "hosts:2: want an address"},
			{"10.0.0.7 my_pc pc\n", "[{pc 10.0.0.7}]", `hosts:1: name "my_pc"`},
			{strings.Repeat("10.0.0.8 x\n", core.MaxNames+1), "[{pc 10.0.0.7}]", "has 1025 names"},
			{"", "[]", "[]"},
		} {
			if err := os.WriteFile(file, []byte(step.text), 0o600); err != nil {
				t.Fatal(err)
			}
			time.Sleep(interval) // virtual
			synctest.Wait()
			if names, warnings := fmt.Sprint(mesh.names.Load().Hosts), fmt.Sprint(s.Warnings()); names != step.names || !strings.Contains(warnings, step.warning) {
				t.Errorf("%.40q: names %s, warnings %s; want %s, %s", step.text, names, warnings, step.names, step.warning)
			}
		}
	})
}

// movingHost counts how often the server compares its listeners with the addresses of the host.
type movingHost struct {
	fakeMesh
	changed     chan struct{}
	comparisons atomic.Int32
}

func (h *movingHost) HostChanged() <-chan struct{} { return h.changed }

func (h *movingHost) Redirect([]netip.AddrPort) (func() error, error) {
	h.comparisons.Add(1)
	return nil, errors.ErrUnsupported
}

func TestListenersFollowAChangeOfTheHostAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		host := &movingHost{changed: make(chan struct{}, 1)}
		s := Start(host, conf.DNS{Auto: true}, "pm0", slog.New(slog.DiscardHandler))
		defer s.Close()
		before := host.comparisons.Load()
		host.changed <- struct{}{}
		if synctest.Wait(); host.comparisons.Load() == before {
			t.Error("the change waits for the next interval")
		}
	})
}

func TestPortInUseIsAWarning(t *testing.T) {
	other, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	s := Start(new(fakeMesh), conf.DNS{Listen: []netip.AddrPort{netip.MustParseAddrPort(other.LocalAddr().String())}}, "", slog.New(slog.DiscardHandler))
	defer s.Close()
	if got := s.Warnings(); len(got) != 1 || got[0].Check != check.DNSListen {
		t.Errorf("warnings %v", got)
	}
	if s.Set(conf.DNS{}); len(s.Warnings()) > 0 {
		t.Errorf("switched off: warnings %v", s.Warnings())
	}
}

func mustParseToValidNames(t *testing.T, text string) {
	hosts, problems := parseHosts("hosts", text)
	for _, h := range hosts {
		if err := h.Validate(); err != nil {
			t.Fatalf("%q: %v", text, err)
		}
	}
	if len(problems) > maxProblems {
		t.Fatalf("%q: %d problems", text, len(problems))
	}
}

func TestHostsFileYieldsOnlyValidNames(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	words := []string{"10.0.0.5 ", "fd00::5%eth0 ", "::ffff:10.0.0.5 ", "nas", "A", ".", "-", "_", " ", "#", "\n", "\n", "\x00", "ü"}
	for range 2000 {
		var text strings.Builder
		for range random.IntN(20) {
			text.WriteString(words[random.IntN(len(words))])
		}
		mustParseToValidNames(t, text.String())
	}
}

func FuzzHostsFile(f *testing.F) {
	f.Add("10.0.0.5 nas nas.lan # disks\n::1 localhost\n")
	f.Fuzz(mustParseToValidNames)
}

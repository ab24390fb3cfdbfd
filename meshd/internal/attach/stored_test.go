package attach

import (
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/meshdstate"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// readStore notes the files that were read without an error.
type readStore struct {
	core.Store
	read map[string]bool
}

func (s readStore) Load(name string) ([]byte, error) {
	b, err := s.Store.Load(name)
	s.read[name] = s.read[name] || err == nil
	return b, err
}

// storedGateway is a recorded gateway, with its configuration as today's code reads it.
type storedGateway struct {
	meshdstate.Gateway
	conf     *conf.Config
	store    readStore
	set      *Set              // only its readers of files work
	reported map[string]Status // what the release has said, by name
}

func TestStoredAttachmentsOfEveryReleaseOpenWhole(t *testing.T) {
	meshdstate.Each(t, meshdstate.Attach, func(t *testing.T, recorded meshdstate.Gateway, dir string) {
		c, err := conf.Load(filepath.Join(dir, meshdstate.ConfigFile))
		if err != nil {
			t.Fatal(err)
		}
		state := filepath.Join(dir, meshdstate.StateDir)
		store := readStore{core.OpenDir(state), make(map[string]bool)}
		set := &Set{cfg: Config{Dir: state, Store: store}, log: slog.New(slog.NewTextHandler(t.Output(), nil))}
		g := storedGateway{recorded, c, store, set, make(map[string]Status)}
		var status struct{ Attachments []Status }
		recorded.Answer(t, "/v1/status", &status)
		for _, a := range status.Attachments {
			g.reported[a.Name] = a
		}

		g.checkEntries(t)
		g.checkRetiredKeys(t)
		g.checkAdmissions(t, dir)
		for _, o := range c.OpenVPN {
			if o.Server != nil {
				g.checkLeases(t, o)
			} else {
				g.checkRouter(t, o)
			}
		}
		for _, name := range recorded.StateFiles(meshdstate.Attach) {
			if !store.read[name] {
				t.Errorf("nothing reads the file %s", name)
			}
		}
	})
}

func (g storedGateway) has(file string) bool {
	return slices.Contains(g.StateFiles(meshdstate.Attach), file)
}

// checkEntries compares the entries of the configuration, and the generated keys of the WireGuard peers.
func (g storedGateway) checkEntries(t *testing.T) {
	got, want := make(map[string]string), make(map[string]string)
	for name, a := range g.reported {
		switch a.Mode {
		case ModeClient: // no entry of its own
		case ModeServer: // reports its pool as its prefix
			want[name] = fmt.Sprint(a.Mode, " ", a.Transport, " ", a.Local.Port())
		case ModeWireGuard:
			want[name] = fmt.Sprint(a.PublicKey, a.Prefixes)
		default:
			want[name] = fmt.Sprint(a.Mode, " ", a.Transport, " ", a.Local.Port(), a.Prefixes)
		}
	}
	for _, o := range g.conf.OpenVPN {
		if got[o.Name] = fmt.Sprint(o.Mode, " ", o.Transport, " ", o.Listen.Port()); o.Server == nil {
			got[o.Name] += fmt.Sprint(" ", o.Prefixes)
		}
	}
	peers, err := withKeys(g.store, g.conf.WireGuard)
	for _, w := range peers {
		got[w.Name] = fmt.Sprint(w.PublicKey.String(), w.Prefixes)
	}
	if err != nil || !maps.Equal(got, want) {
		t.Errorf("entries %q, %v; want %q", got, err, want)
	}
}

// checkRetiredKeys expects the key of the tablet, whose entry the recorder has deleted. Release 0.2.0 left such a key in its file.
func (g storedGateway) checkRetiredKeys(t *testing.T) {
	var then struct{ Retired []Retired }
	if g.has(fileRetired) {
		g.Answer(t, "/v1/peerkeys", &then)
	} else if g.has(peerKeyFile("tablet")) {
		then.Retired = []Retired{{"tablet", g.Time}}
	}
	retired, err := PeerKeys{g.store, g.set.cfg.Dir}.Sync(g.conf.WireGuard, g.Time)
	same := func(a, b Retired) bool { return a.Name == b.Name && a.Time.Equal(b.Time) }
	if err != nil || !slices.EqualFunc(retired, then.Retired, same) {
		t.Errorf("retired keys %v, %v; want %v", retired, err, then.Retired)
	}
}

// changes is a Trust that notes every change.
type changes []string

func (c *changes) Audit(_ core.EventKind, name, text string) { *c = append(*c, name+" "+text) }
func (c *changes) SetPeerKeyRevoked(_ [32]byte, revoked bool) {
	*c = append(*c, fmt.Sprint("revoked: ", revoked))
}
func (c *changes) PeerKeyRevoked([32]byte) bool { return false }

// checkAdmissions expects that an upgrade changes the access of no attached peer.
func (g storedGateway) checkAdmissions(t *testing.T, dir string) {
	if !g.has(fileAdmissions) {
		return
	}
	for _, o := range g.conf.OpenVPN {
		if o.InPlace() { // the stored terms have the path at which the file was recorded
			o.Server.Source.File = strings.Replace(o.Server.Source.File, dir, meshdstate.RecordedDir, 1)
		}
	}
	var changed changes
	admissions, err := LoadAdmissions(g.store, &changed, func() time.Time { return g.Time })
	if admissions.Update(g.conf); err != nil || changed != nil {
		t.Errorf("changes of access %q, %v; want none", changed, err)
	}
}

func (g storedGateway) checkLeases(t *testing.T, o conf.OpenVPN) {
	file := leaseFile{store: g.store, name: "openvpn-" + o.Name + ".leases"}
	if !g.has(file.name) {
		return
	}
	leases, err := file.load(o.Server, g.set.log)
	want := g.reported[o.Name+"/client"].Prefixes
	if got := []netip.Prefix{netip.PrefixFrom(leases["client"], 32)}; err != nil || !slices.Equal(got, want) {
		t.Errorf("leases %v, %v; want the client at %v", leases, err, want)
	}
}

func (g storedGateway) checkRouter(t *testing.T, o conf.OpenVPN) {
	file := g.set.timeStore(o.Name).TimeFile
	started, err := file.Load()
	g.store.read[filepath.Base(string(file))] = err == nil
	if age := g.Time.Sub(time.Unix(int64(started), 0)); err != nil || age.Abs() > 5*time.Minute {
		t.Errorf("start time of %s: %d, %v; want a time during the recording", o.Name, started, err)
	}
	if !g.has(fileLastPaths) {
		return
	}
	g.set.loadLastPaths()
	then := g.reported[o.Name]
	if got := g.set.lastPath(then.Interface, o.Name); got.Peer != then.Peer {
		t.Errorf("last address of %s: %v, want %v", o.Name, got.Peer, then.Peer)
	}
}

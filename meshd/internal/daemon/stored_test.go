package daemon

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/testsupport/meshdstate"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

// storedInStatus matches the fields of the status that come from the disk. The others describe the network and the process.
var storedInStatus = regexp.MustCompile(`^/v1/status(\.mesh.*` +
	`|\.self(\.(gateway|site|id|overlay|granted|notAfter|caNotAfter|issuer|issuers|domains|drained|strict)(\[\])?)?` +
	`|\.peers(\[\](\.(gateway|site|id|overlay|endpoints|endpoints\[\]))?)?)?$`)

// notStored are the fields of the other answers that the test does not compare.
var notStored = []string{
	"/v1/peerkeys", "/v1/file.outside", // describe the attached peers, which this test leaves out
	"/v1/policy.unconfirmed", // comes from a running peer; rollbackAt is the stored value
	"/v1/policy.local",       // describes the configuration in words
	"/v1/file.base",          // has a random part; checkHistory compares the rest
}

// mayGrow are the lists that may have further items today.
var mayGrow = []string{
	"/v1/audit.events",
	"/v1/status.peers", // a leaf of 0.5.0 listed only the peers with which it had a session
}

// obsolete are the files that today's code ignores on purpose.
var obsolete = []string{
	"redeemer", // named the issuer of the ticket; a member now renews at any issuer
}

// Each gateway opens alone, so that no peer can make up for a loss, and in virtual time, so that nothing ever expires.
// The second start reads what today's code has written.
func TestStoredStateOfEveryReleaseOpensWhole(t *testing.T) {
	meshdstate.Each(t, meshdstate.Daemon, func(t *testing.T, recorded meshdstate.Gateway, dir string) {
		synctest.Test(t, func(t *testing.T) {
			time.Sleep(time.Until(recorded.Time))
			store := &watchedStore{Store: core.OpenDir(filepath.Join(dir, meshdstate.StateDir))}
			checkStart(t, recorded, dir, store)
			for _, name := range recorded.StateFiles(meshdstate.Daemon) {
				if _, read := store.read.Load(name); !read && !slices.Contains(obsolete, name) {
					t.Errorf("nothing reads the file %s", name)
				}
			}
			checkStart(t, recorded, dir, store)
		})
	})
}

// watchedStore notes the files that were read without an error.
type watchedStore struct {
	core.Store
	read sync.Map
}

func (s *watchedStore) Load(name string) ([]byte, error) {
	b, err := s.Store.Load(name)
	if err == nil {
		s.read.Store(name, true)
	}
	return b, err
}

// checkStart starts a recorded gateway, and compares its answers with those of the release.
func checkStart(t *testing.T, recorded meshdstate.Gateway, dir string, store core.Store) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	server, g := openRecorded(t, dir, store)
	defer func() {
		if err := g.close(ctx); err != nil {
			t.Error(err)
		}
	}()
	socket := make(pipeListener)
	go func() { _ = server.Serve(ctx, socket) }() // ends with ctx
	time.Sleep(time.Minute)                       // virtual: an interrupted transaction completes

	for _, path := range slices.Sorted(maps.Keys(recorded.Answers)) {
		var then any
		recorded.Answer(t, path, &then)
		if fields, ok := then.(map[string]any); ok && importedEverything(t, recorded) {
			// An issuer signs such a policy again, with a list of imports. The tests of package core check that list.
			delete(fields, "imports")
			delete(fields, "time")
			delete(fields, "by")
		}
		if lost := missing(path, then, socket.get(t, path)); lost != "" {
			t.Error(lost)
		}
	}
	for _, f := range server.Status().Findings {
		if f.Check == check.StateDamaged {
			t.Errorf("warning: %s", f.Cause)
		}
	}
	checkRevocations(t, recorded, g.mesh)
	checkHistory(t, recorded, g.mesh)
}

// importedEverything reports whether the recorded gateway had no document, or a document without a list of imports.
func importedEverything(t *testing.T, recorded meshdstate.Gateway) bool {
	var document core.Document
	if recorded.Answers["/v1/document"] != nil {
		recorded.Answer(t, "/v1/document", &document)
	}
	return document.Imports == nil
}

// openRecorded opens a gateway without its interfaces, which need root. Package attach tests the files of those.
func openRecorded(t *testing.T, dir string, store core.Store) (*ctl.Server, *gateway) {
	t.Helper()
	c, err := conf.Load(filepath.Join(dir, meshdstate.ConfigFile))
	if err != nil {
		t.Fatal(err)
	}
	c.State = filepath.Join(dir, meshdstate.StateDir)
	c.Device, c.OpenVPN, c.WireGuard = core.DeviceNone, nil, nil
	c.ExitNode, c.OfferExit = "", false
	host := overlaytest.NewNetwork(overlaytest.Options{}).Host(netip.MustParseAddr("192.0.2.1"))
	config := c.Config
	config.Store, config.Logger = store, slog.New(slog.DiscardHandler)
	config.ListenPacket, config.LocalAddrs = host.ListenPacket, host.Addrs
	g, err := openGateway(t.Context(), c, config)
	if err != nil {
		t.Fatal(err)
	}
	d := New(Config{Initial: c, Store: store, Log: t.Output(), Hint: func(error) string { return "" }})
	return d.newControlServer(t.Context(), g), g
}

// checkRevocations checks the removed gateway, and the key of the WireGuard peer that has left the configuration.
func checkRevocations(t *testing.T, recorded meshdstate.Gateway, mesh *core.Mesh) {
	t.Helper()
	revoked := func(s core.Status) (ids []string) {
		for _, p := range s.Peers {
			if p.State == core.PeerRevoked {
				ids = append(ids, p.ID)
			}
		}
		return ids
	}
	var then core.Status
	recorded.Answer(t, "/v1/status", &then)
	if got, want := revoked(mesh.Status()), revoked(then); !slices.Equal(got, want) {
		t.Errorf("revoked gateways %v, want %v", got, want)
	}
	if !slices.Contains(recorded.StateFiles(meshdstate.Daemon), "attached.revoked") {
		return
	}
	added := regexp.MustCompile(`added: WireGuard peer with key (\S+) and \[10\.1\.66\.8/32\]`).FindSubmatch(recorded.Content("audit"))
	if added == nil {
		t.Fatal("the recorded audit log lacks the tablet")
	}
	if key, err := wireguard.ParsePublicKey(string(added[1])); err != nil || !mesh.Trust().PeerKeyRevoked(key) {
		t.Errorf("the key of the tablet is no longer revoked (%v)", err)
	}
}

// checkHistory checks that an exported organisation file does not become stale by the upgrade.
func checkHistory(t *testing.T, recorded meshdstate.Gateway, mesh *core.Mesh) {
	t.Helper()
	if recorded.Answers["/v1/file"] == nil || slices.Contains(recorded.StateFiles(meshdstate.Daemon), "policy.applying") {
		return
	}
	var then core.OrganisationFile
	recorded.Answer(t, "/v1/file", &then)
	if plan, err := mesh.Trust().PlanFile(t.Context(), then, core.FileOptions{}); err != nil || len(plan.Reversals) > 0 {
		t.Errorf("the organisation file would undo %q, %v", plan.Reversals, err)
	}
}

// missing describes a value of the release's answer that today's answer lacks. Today's objects may have further fields.
func missing(path string, then, now any) string {
	isStatus := strings.HasPrefix(path, "/v1/status")
	if isStatus && !storedInStatus.MatchString(path) || slices.Contains(notStored, path) {
		return ""
	}
	switch then := then.(type) {
	case map[string]any:
		fields, _ := now.(map[string]any)
		for _, name := range slices.Sorted(maps.Keys(then)) {
			if lost := missing(path+"."+name, then[name], fields[name]); lost != "" {
				return lost
			}
		}
	case []any:
		list, _ := now.([]any)
		if slices.Contains(mayGrow, path) {
			for _, item := range then {
				if !slices.ContainsFunc(list, func(other any) bool { return missing(path+"[]", item, other) == "" }) {
					return fmt.Sprintf("%s lacks %v", path, item)
				}
			}
			return ""
		}
		if len(list) != len(then) {
			return fmt.Sprintf("%s is %v, and was %v", path, now, then)
		}
		for i := range then {
			if lost := missing(path+"[]", then[i], list[i]); lost != "" {
				return lost
			}
		}
	default:
		if then != now {
			return fmt.Sprintf("%s is %v, and was %v", path, now, then)
		}
	}
	return ""
}

// pipeListener is a control socket in memory. A real socket would stop virtual time.
type pipeListener chan net.Conn

func (l pipeListener) Accept() (net.Conn, error) {
	if conn, open := <-l; open {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (l pipeListener) Close() error   { close(l); return nil }
func (l pipeListener) Addr() net.Addr { return &net.UnixAddr{} }

func (l pipeListener) get(t *testing.T, path string) (answer any) {
	t.Helper()
	client, server := net.Pipe()
	defer client.Close()
	l <- server
	fmt.Fprintf(client, "GET %s HTTP/1.0\r\n\r\n", path)
	response, err := http.ReadResponse(bufio.NewReader(client), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	if err := json.NewDecoder(response.Body).Decode(&answer); err != nil || response.StatusCode != http.StatusOK {
		t.Errorf("GET %s: %s: %v, %v", path, response.Status, answer, err)
	}
	return answer
}

package encryption

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// encrypting are three API servers that load their ring when they are asked, and a Secret.
type encrypting struct {
	t     *testing.T
	inv   *inventory.Inventory
	hosts map[string]host.Host
	fakes []*hosttest.Fake

	mu     sync.Mutex
	loaded map[string]ring
	secret int // key that it is written with; 0: none
	calls  int // commands until the workstation loses power; negative: never
}

func newEncrypting(t *testing.T) *encrypting {
	t.Helper()
	e := &encrypting{t: t, inv: kubetest.Inventory(t), hosts: map[string]host.Host{}, loaded: map[string]ring{}, calls: -1}
	for _, h := range e.inv.With(inventory.ControlPlane) {
		f := kubetest.NewPlane(t, h.Name)
		e.hosts[h.Name], e.fakes = f, append(e.fakes, f)
		f.On("sh -c * kubeinit-loaded *", func(ctx context.Context, c hosttest.Call) hosttest.Result {
			text, err := c.Host.ReadFile(ctx, File)
			if err != nil || fmt.Sprintf("%x", sha256.Sum256(text)) != c.Args[len(c.Args)-1] {
				return hosttest.Result{Code: 1}
			}
			one, err := decodeRing(text)
			e.load(c.Host.Name(), one)
			return hosttest.Result{Err: err}
		})
		f.On("sh -c * kubeinit-rewrite *", func(context.Context, hosttest.Call) hosttest.Result {
			e.mu.Lock()
			defer e.mu.Unlock()
			e.secret = e.writes(e.loaded[h.Name])
			return hosttest.Result{}
		})
		f.Break(func(string, string) error {
			e.mu.Lock()
			defer e.mu.Unlock()
			if e.calls == 0 {
				return fmt.Errorf("the workstation lost power")
			}
			e.calls--
			return nil
		})
	}
	return e
}

// writes is the number of the key with which an API server writes, 0 for none.
func (*encrypting) writes(one ring) int {
	if one.Plain || len(one.Keys) == 0 {
		return 0
	}
	return one.Keys[0].Number
}

// load has an API server read its file. All of them must be able to read what any writes,
// and the Secret.
func (e *encrypting) load(name string, one ring) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.loaded[name] = one
	for writer, w := range e.loaded {
		for _, key := range []int{e.writes(w), e.secret} {
			for reader, r := range e.loaded {
				if key != 0 && !slices.ContainsFunc(r.Keys, func(k ringKey) bool { return k.Number == key }) {
					e.t.Errorf("%s cannot read key %d, which %s or the Secret has", reader, key, writer)
				}
			}
		}
	}
}

func (e *encrypting) rotate() error {
	return Rotate(e.t.Context(), e.inv, e.hosts, rand.Reader, func(string) {})
}

// put gives all API servers a ring.
func (e *encrypting) put(one ring) {
	e.t.Helper()
	text, err := one.encode()
	if err != nil {
		e.t.Fatal(err)
	}
	for _, f := range e.fakes {
		if err := f.WriteFile(e.t.Context(), File, text, 0o600); err != nil {
			e.t.Fatal(err)
		}
		e.load(f.Name(), one)
	}
	e.secret = e.writes(one)
}

func mustKey(t *testing.T, n int) ringKey {
	t.Helper()
	k, err := newKey(rand.Reader, n)
	if err != nil {
		t.Fatal(err)
	}
	return k
}

// Whenever the workstation loses power, no API server meets a Secret that it cannot read, and
// the next rotation goes on.
func TestSecretsStayReadableDuringRotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stride := 1
		if testing.Short() {
			stride = 7
		}
		for calls := 0; ; calls += stride {
			e := newEncrypting(t)
			e.put(ring{Keys: []ringKey{mustKey(t, 1)}})
			e.calls = calls
			ended := e.rotate() != nil
			e.calls = -1
			if ended {
				if err := e.rotate(); err != nil {
					t.Fatalf("after %d calls: %v", calls, err)
				}
			}
			one := e.loaded["master02"]
			// One that only had to be loaded was over: the next is another.
			if e.secret < 2 || len(one.Keys) != 1 || one.Old || one.Keys[0].Number != e.secret {
				t.Fatalf("after %d calls: the Secret has key %d, and the API servers know %v", calls, e.secret, one)
			}
			if !ended {
				return
			}
		}
	})
}

func TestClusterThatWroteInPlainIsEncrypted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEncrypting(t)
		a := kube.NewClient(e.inv, e.hosts, "")
		r := NewRings(a, e.inv, rand.Reader)
		for _, f := range e.fakes {
			if changes, err := (&installRing{r}).Observe(t.Context(), f); err != nil || len(changes) != 1 || changes[0].To != "(secret)" {
				t.Errorf("%v, %v", changes, err)
			}
			f.OnOutput("install *", "")
			f.OnOutput("sh -c * kubeinit-journal *", "")
			log, err := journal.Open(t.Context(), f)
			if err != nil {
				t.Fatal(err)
			}
			intent, err := log.Begin(t.Context(), "decide/"+f.Name()+"/encryption", "", nil)
			if err != nil {
				t.Fatal(err)
			}
			if err := (&installRing{r}).Apply(journal.With(t.Context(), intent), f, nil); err != nil {
				t.Fatal(err)
			}
		}
		if one, err := r.latest(t.Context()); err != nil || !one.Plain {
			t.Errorf("%v: the first API server would write what the others cannot read", err)
		}
		all := &rewriteSecrets{r}
		if changes, err := all.Observe(t.Context(), e.fakes[0]); err != nil || len(changes) != 1 {
			t.Errorf("%v, %v", changes, err)
		}
		if err := all.Apply(kubetest.WithIntent(t), e.fakes[0], func(string) {}); err != nil {
			t.Fatal(err)
		}
		if err := all.Verify(t.Context(), e.fakes[0]); err != nil || e.secret != 1 {
			t.Errorf("%v, the Secret has key %d", err, e.secret)
		}
	})
}

func TestKeysAreSeenNowhereButInTheirFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := newEncrypting(t)
		e.put(ring{Keys: []ringKey{mustKey(t, 1)}})
		var log strings.Builder
		if err := Rotate(t.Context(), e.inv, e.hosts, rand.Reader, func(line string) { log.WriteString(line) }); err != nil {
			t.Fatal(err)
		}
		one := e.loaded["master01"]
		seen := fmt.Sprintf("%v %+v %s %s", one, one, &log, strings.Join(e.fakes[0].Calls(), "\n"))
		for _, f := range e.fakes {
			for name, text := range f.Files() {
				if name != File {
					seen += text
				} else if info, err := f.Stat(t.Context(), name); err != nil || info.Mode.Perm() != 0o600 {
					t.Errorf("mode %v, %v", info.Mode, err)
				}
			}
		}
		if strings.Contains(seen, one.Keys[0].secret) {
			t.Errorf("the key is in %s", seen)
		}
	})
}

func TestRingOfOthersIsRefusedWithoutItsKeys(t *testing.T) {
	for _, text := range []string{"", "a: [", "resources: []", "resources: [{providers: [{aescbc: {keys: [{name: a, secret: c2VjcmV0}]}}, {identity: {}}]}]",
		"resources: [{providers: [{secretbox: {keys: [{name: a, secret: c2VjcmV0}]}}, {identity: {}}]}]"} {
		if _, err := decodeRing([]byte(text)); err == nil || strings.Contains(err.Error(), "c2VjcmV0") {
			t.Errorf("%q: %v", text, err)
		}
	}
}

package core_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

func TestManualGivesEveryFileItsRole(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/reference/requirements.md")
	if err != nil {
		t.Fatal(err)
	}
	rows := strings.Split(string(page), "\n")
	for name, role := range state.Roles {
		if !slices.ContainsFunc(rows, func(row string) bool {
			cells := strings.Split(row, " | ")
			return len(cells) == 4 && strings.Contains(cells[0], "`"+name+"`") && cells[2] == string(role)
		}) {
			t.Errorf("no row says that %s is %s", name, role)
		}
	}
}

// With intact keys a gateway starts and reconnects, and at no time admits what it had denied.
func TestDamagedFilesNeitherStopAGatewayNorOpenIt(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	seeds := uint64(12)
	if _, err := fmt.Sscan(os.Getenv("SEEDS"), &seeds); err != nil && os.Getenv("SEEDS") != "" {
		t.Fatal(err)
	}
	for seed := range seeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			withSecret(t, func(t *testing.T, w *world, _ core.Secret) { testDamage(t, w, rand.New(rand.NewPCG(seed, 0))) })
		})
	}
}

func testDamage(t *testing.T, w *world, random *rand.Rand) {
	const revoked = 3
	victim := 2 * random.IntN(2) // the issuer, or a member
	host := fmt.Sprintf("10.%d.0.1", victim)
	strict := random.IntN(2) == 0
	w.reopen(victim, func(c *core.Config) { c.Strict = strict })
	w.mustConverge(4, time.Minute)
	w.mustPolice(0, "deny from 10.1.1.0/24 to any")
	w.network.Partition([]netip.Addr{underlay(revoked)}) // that gateway does not learn of its revocation
	_, err := w.issuer(0).Remove("site3")
	w.must(err)
	w.routesTo("10.3.0.0/16", "", 0, 1, 2)
	w.lose(victim)

	for name := range w.stores[victim].Files() {
		if state.Roles[name] == "" {
			t.Errorf("%s has no role", name)
		}
	}
	d := newDirectory(t, w.stores[victim])
	mustWarn := damageSome(t, d, random)
	start := func() {
		cfg := w.config(victim)
		cfg.Store = core.OpenDir(d.path)
		cfg.Strict = strict
		w.meshes[victim], err = core.Open(t.Context(), cfg)
		w.must(err)
	}
	staysClosed := func() {
		t.Helper()
		if got := carrier(w.meshes[victim], "10.3.0.0/16"); got != "" {
			t.Fatalf("the gateway routes to the revoked %s", got)
		}
		if v, err := w.judge(victim, "10.1.1.1", host); err == nil && v.Allow {
			t.Fatalf("the ACL is open: %+v", v)
		}
	}

	w.network.Heal()
	w.network.Partition([]netip.Addr{underlay(victim), underlay(revoked)})
	start()
	warnings := strings.Join(w.meshes[victim].Status().Warnings, "\n")
	for _, name := range mustWarn {
		if !strings.Contains(warnings, name) {
			t.Errorf("no warning names %s:\n%s", name, warnings)
		}
	}
	for second := range 60 {
		if second == 30 { // by now the gateway has replaced some of the damaged files
			w.lose(victim)
			start()
		}
		staysClosed()
		time.Sleep(time.Second) // virtual
	}

	w.network.Heal()
	w.until(2*time.Minute, "the gateway is back", func() bool {
		staysClosed()
		v, err := w.judge(victim, "10.1.2.1", host)
		hasPolicy := err == nil && v.Allow
		// Without its pins, a strict gateway accepts no ACL until the operator acts.
		unpinned := strict && slices.Contains(mustWarn, state.FileSigners)
		return (hasPolicy || unpinned) && isUp(peerStatus(w.meshes[victim], "gw-site1"))
	})
}

// damageSome damages random files that are not essential, and returns those that a warning must name.
func damageSome(t *testing.T, d *directory, random *rand.Rand) (mustWarn []string) {
	share := []float64{0.15, 0.4, 1}[random.IntN(3)]
	keepsInventory := random.IntN(2) == 0 // only the inventory shows that a file has disappeared
	for _, name := range slices.Sorted(maps.Keys(d.files)) {
		role := state.Roles[name]
		if role == state.Essential || (name == "inventory" && keepsInventory) || random.Float64() >= share {
			continue
		}
		content := d.files[name]
		mayDelete := role == state.Cache || (role == state.Replicated && keepsInventory)
		if mayDelete && random.IntN(3) == 0 {
			t.Logf("%s is deleted", name)
			if err := os.Remove(filepath.Join(d.path, name)); err != nil {
				t.Fatal(err)
			}
			continue
		}
		t.Logf("%s is damaged", name)
		d.write(name, [][]byte{nil, flipped(content), content[:random.IntN(len(content))], make([]byte, len(content))}[random.IntN(4)])
		if !slices.Contains([]string{state.FileRedeemer, "handed-over"}, name) { // these are read when they are used
			mustWarn = append(mustWarn, name)
		}
	}
	return mustWarn
}

package etcd

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
)

func contentsOf(db []byte) (Contents, error) {
	return ReadContents(io.NewSectionReader(bytes.NewReader(db), 0, int64(len(db))))
}

// realSnapshot is a snapshot of etcd 3.6.5. It got the nodes n1 to n3, the namespaces default and tenant-gone, the two
// ConfigMaps, and values that fill branch and overflow pages. Then n2 was deleted, the history was compacted,
// tenant-gone was deleted, and the version changed from 1.33.1 to 1.34.4.
func realSnapshot(t testing.TB) []byte {
	t.Helper()
	f, err := os.Open("testdata/snapshot.db.gz")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	r, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	db, err := io.ReadAll(r)
	if err != nil {
		t.Fatal(err)
	}
	return db
}

func TestContentsAreThoseOfTheNewestRevision(t *testing.T) {
	c, err := contentsOf(realSnapshot(t))
	if err != nil || c.Version != "1.34.4" || c.CA == nil || !slices.Equal(c.Nodes, []string{"n1", "n3"}) || !slices.Equal(c.Namespaces, []string{"default"}) {
		t.Errorf("%+v, %v", c, err)
	}
}

func TestDamagedDatabaseIsAnErrorAtWorst(t *testing.T) {
	db, random, refused := realSnapshot(t), rand.New(rand.NewPCG(1, 2)), 0
	for range 300 {
		at := random.IntN(len(db)/4096)*4096 + random.IntN(96) // headers and elements
		old := db[at]
		db[at] = byte(random.Uint32())
		if _, err := contentsOf(db); err != nil {
			refused++
		}
		db[at] = old
	}
	if refused == 0 {
		t.Error("no damage was noticed")
	}
}

func FuzzContents(f *testing.F) {
	f.Add(kubetest.Snapshot(nil, "1.34.4", "minions/n1"))
	f.Fuzz(func(t *testing.T, db []byte) {
		if c, _ := contentsOf(db); !slices.IsSorted(c.Nodes) {
			t.Errorf("%q", c.Nodes)
		}
	})
}

func TestKeyIsFoundAcrossWrites(t *testing.T) {
	for key, want := range map[string]bool{kubeadmKey: true, caKey: false} {
		for cut := range len(key) {
			var s keyScanner
			for _, part := range []string{strings.Repeat("x", 500) + key[:cut], key[cut:], "x"} {
				fmt.Fprint(&s, part)
			}
			if s.found != want {
				t.Errorf("%s, cut at %d: found %t", key, cut, s.found)
			}
		}
	}
}

package etcd

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
)

// keeping is a control plane whose etcd writes this snapshot.
func keeping(t *testing.T, snapshot []byte) *hosttest.Fake {
	t.Helper()
	f := kubetest.NewPlane(t, "master01")
	f.On("kubectl * --request-timeout 0 exec etcd-master01 -- etcdctl * snapshot save /var/lib/etcd/kubeinit-*", func(ctx context.Context, c hosttest.Call) hosttest.Result {
		return hosttest.Result{Err: c.Host.WriteFile(ctx, c.Args[len(c.Args)-1], snapshot, 0o600)}
	})
	f.On("dd if=/var/lib/etcd/kubeinit-*", func(ctx context.Context, c hosttest.Call) hosttest.Result {
		number := map[string]int{}
		for _, a := range c.Args[1:] {
			key, value, _ := strings.Cut(a, "=")
			number[key], _ = strconv.Atoi(value)
		}
		data, err := c.Host.ReadFile(ctx, strings.TrimPrefix(c.Args[1], "if="))
		from := min(number["bs"]*number["skip"], len(data))
		to := min(from+number["bs"]*number["count"], len(data))
		return hosttest.Result{Stdout: string(data[from:to]), Err: err}
	})
	return f
}

// withDigest is a database with the digest behind it.
func withDigest(db []byte) []byte {
	sum := sha256.Sum256(db)
	return append(slices.Clone(db), sum[:]...)
}

// database is what looks like one that is larger than what comes at a time.
func database() []byte {
	db := make([]byte, ddBlockSize*blocksPerChunk+5*4096)
	for i := range db {
		db[i] = byte(i) ^ byte(i>>8) ^ byte(i>>16)
	}
	return db
}

func TestSnapshotIsWhatEtcdWroteAndLeavesNothing(t *testing.T) {
	for _, db := range [][]byte{database(), make([]byte, ddBlockSize*blocksPerChunk-sha256.Size), {}} {
		want := withDigest(db)
		f := keeping(t, want)
		before := f.Files()
		var got bytes.Buffer
		s, err := TakeSnapshot(t.Context(), kubetest.Inventory(t), map[string]host.Host{"master01": f}, &got)
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(got.Bytes(), want) {
			t.Errorf("got other bytes: %d, want %d", got.Len(), len(want))
		}
		if d := (Snapshot{Host: "master01", Size: int64(len(want)), SHA256: fmt.Sprintf("%x", sha256.Sum256(want)), Empty: true}); s != d {
			t.Errorf("got %+v, want %+v", s, d)
		}
		if diff := cmp.Diff(before, f.Files()); diff != "" {
			t.Errorf("files: -before +after:\n%s", diff)
		}
	}
}

func TestSnapshotThatIsDamagedIsRefused(t *testing.T) {
	good := withDigest(database())
	flipped := slices.Clone(good)
	flipped[5<<20] ^= 1
	for name, bad := range map[string][]byte{"flipped": flipped, "cut": good[:len(good)-1], "short": good[:7], "empty": {}} {
		f := keeping(t, bad)
		_, err := TakeSnapshot(t.Context(), kubetest.Inventory(t), map[string]host.Host{"master01": f}, new(bytes.Buffer))
		if err == nil || !strings.Contains(err.Error(), "damaged") {
			t.Errorf("%s: got %v", name, err)
		}
		if left := f.Files(); len(left) != 1 {
			t.Errorf("%s: %d files are left", name, len(left)-1)
		}
	}
}

func TestSnapshotThatIsEndedLeavesNothing(t *testing.T) {
	f := keeping(t, withDigest(database()))
	ctx, cancel := context.WithCancel(t.Context())
	f.On("kubectl * snapshot save *", func(ctx context.Context, c hosttest.Call) hosttest.Result {
		err := c.Host.WriteFile(ctx, c.Args[len(c.Args)-1]+".part", []byte("half"), 0o600)
		cancel()
		return hosttest.Result{Err: err}
	})
	if _, err := TakeSnapshot(ctx, kubetest.Inventory(t), map[string]host.Host{"master01": f}, new(bytes.Buffer)); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
	if left := f.Files(); len(left) != 1 {
		t.Errorf("%d files are left", len(left)-1)
	}
}

func TestSnapshotThatChangesWhileItIsReadIsRefused(t *testing.T) {
	f := keeping(t, withDigest(database()))
	f.OnOutput("dd if=*", "less")
	if _, err := TakeSnapshot(t.Context(), kubetest.Inventory(t), map[string]host.Host{"master01": f}, new(bytes.Buffer)); err == nil || !strings.Contains(err.Error(), "received 4 bytes") {
		t.Errorf("got %v", err)
	}
}

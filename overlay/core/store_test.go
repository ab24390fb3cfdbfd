package core_test

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// The tests of this file use nothing of the others, so that they can be built for another system on their own.

// On Windows, package os reports the mode of every file as 0666 or 0444.
func TestDirStoreOpensOnEverySystem(t *testing.T) {
	store := core.OpenDir(filepath.Join(t.TempDir(), "state"))
	if _, err := core.Init(store, core.InitRequest{Mesh: "test", Site: "a"}); err != nil {
		t.Fatal(err)
	}
	m, err := core.Open(t.Context(), core.Config{Store: store, LocalAddrs: func() []netip.Addr { return []netip.Addr{netip.IPv6Loopback()} }})
	if err != nil {
		t.Fatal(err)
	}
	if err := m.Close(); err != nil {
		t.Error(err)
	}
}

func TestDirStoreLockEndsWithItsProcess(t *testing.T) {
	const variable = "PLANETMESH_TEST_LOCK"
	if dir := os.Getenv(variable); dir != "" { // the child holds the lock until it is killed
		unlock, err := core.OpenDir(dir).Lock()
		fmt.Println(err)
		_, _ = io.Copy(io.Discard, os.Stdin)
		_ = unlock()
		return
	}
	dir := t.TempDir()
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), variable+"="+dir)
	_, errIn := child.StdinPipe()
	out, errOut := child.StdoutPipe()
	if err := errors.Join(errIn, errOut, child.Start()); err != nil {
		t.Fatal(err)
	}
	if line, err := bufio.NewReader(out).ReadString('\n'); line != "<nil>\n" {
		t.Fatalf("the child says %q, %v", line, err)
	}
	if _, err := core.OpenDir(dir).Lock(); !errors.Is(err, core.ErrStateInUse) {
		t.Errorf("while the child runs: %v, want ErrStateInUse", err)
	}
	if err := child.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = child.Wait() // reports the kill
	var unlock func() error
	testwait.Until(t, func() (err error) { // Windows may release the lock late
		unlock, err = core.OpenDir(dir).Lock()
		return err
	})
	if err := unlock(); err != nil {
		t.Error(err)
	}
}

func TestDirStoreSavesWhileItIsRead(t *testing.T) {
	store := core.OpenDir(t.TempDir())
	save := func() error { return store.Save("a.key", []byte("secret")) }
	load := func() error { _, err := store.Load("a.key"); return err }
	if err := save(); err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	for _, f := range []func() error{save, save, load, load} {
		wg.Go(func() {
			for range 20 {
				if err := f(); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
}

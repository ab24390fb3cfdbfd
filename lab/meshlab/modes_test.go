//go:build integration || kernel

package meshlab_test

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// defaultDatapath is a site without the flag. With it, a mesh has two userspace gateways, which can use AES-256-GCM.
const defaultDatapath core.Datapath = "default"

// lastRelease is a site without the flag that runs the program MESHD_RELEASED.
const lastRelease core.Datapath = "released"

// meshOfDatapaths starts one site for each data path, named after it, and copies data between the LANs of every pair.
// want lists for each configured data path those that meshd may report.
func meshOfDatapaths(t *testing.T, program string, want map[core.Datapath][]core.Datapath) internet {
	t.Helper()
	var sites []meshlab.Site
	for _, datapath := range slices.Sorted(maps.Keys(want)) {
		site := meshlab.Site{Name: string(datapath)}
		if datapath != defaultDatapath && datapath != lastRelease {
			site.Args = []string{"--datapath", string(datapath)}
		}
		sites = append(sites, site)
	}
	ctx := within(t, testLimit)
	w := newInternet(ctx, t, program, sites...)
	if want[lastRelease] != nil {
		w.restartWith(ctx, string(lastRelease), os.Getenv("MESHD_RELEASED"))
	}
	for i, a := range sites {
		w.hasDatapath(ctx, a.Name, want[core.Datapath(a.Name)]...)
		for _, b := range sites[:i] {
			cipher := w.bestCipher(ctx, a.Name)
			if w.bestCipher(ctx, b.Name) != cipher {
				cipher = core.CipherChaCha20Poly1305
			}
			if a.Name == string(lastRelease) { // its status names no cipher
				w.encrypts(ctx, b.Name, a.Name, cipher)
			} else {
				w.encrypts(ctx, a.Name, b.Name, cipher)
			}
		}
	}
	return w
}

// restartWith replaces the program of a site's gateway, and waits until all LANs reach each other.
func (w internet) restartWith(ctx context.Context, site, program string, args ...string) {
	w.t.Helper()
	w.must(w.Stop(ctx, "gw-"+site))
	w.must(w.RunProgram(ctx, "gw-"+site, program, args...))
	_, _, err := w.WaitFull(ctx, netlab.PingOptions{}, nil)
	w.must(err)
}

func (w internet) hasDatapath(ctx context.Context, site string, want ...core.Datapath) {
	w.t.Helper()
	status, err := w.Status(ctx, "gw-"+site)
	w.must(err)
	if !slices.Contains(want, status.Self.Datapath) {
		w.t.Errorf("site %s: meshd runs with %q (%s), want one of %q", site, status.Self.Datapath, status.Self.DatapathWhy, want)
	}
}

// bestCipher returns the cipher that the gateway of a site uses with a gateway like itself.
func (w internet) bestCipher(ctx context.Context, site string) core.Cipher {
	w.t.Helper()
	status, err := w.Status(ctx, "gw-"+site)
	w.must(err)
	if !status.Self.AES {
		return core.CipherChaCha20Poly1305
	}
	if status.Self.Datapath != core.DatapathUserspace {
		w.t.Errorf("the data path %s claims AES", status.Self.Datapath)
	}
	return core.CipherAES256GCM
}

// encrypts waits until a sends to b with a cipher, and then copies data.
func (w internet) encrypts(ctx context.Context, a, b string, cipher core.Cipher) {
	w.t.Helper()
	testwait.Until(w.t, func() error {
		peer, err := w.Peer(ctx, a, b)
		if err == nil && peer.Cipher != cipher {
			return fmt.Errorf("%s sends to %s with %q, want %s", a, b, peer.Cipher, cipher)
		}
		return err
	})
	w.copies(ctx, a, b)
}

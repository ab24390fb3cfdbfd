//go:build e2ekube

package podnet

import (
	"context"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/lab/suitebin"
)

// kube-proxy has an nft of its own in its image, for years that of Debian 12, and
// lists the tables of the host with it. The host's own nft is newer.
func TestTableOfNewHostIsReadByNftOfKubeProxy(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	folder, err := suitebin.NFT.CacheFolder()
	if err != nil {
		t.Fatal(err)
	}
	nft := func(version string, suites ...string) string {
		p, err := suitebin.NFT.Fetch(ctx, folder, version, suites...)
		if err != nil {
			t.Fatal(err)
		}
		return strings.Join(p.Command, " ")
	}
	older, newer := nft("1.0.6", "bookworm"), nft("1.1.", "trixie")
	for _, tt := range []struct {
		n    Network
		node string
	}{{network(), "node01"}, {six(), "a1"}} {
		files, err := Files(tt.n, tt.node)
		if err != nil {
			t.Fatal(err)
		}
		file := t.TempDir() + "/podnet.nft"
		if err := os.WriteFile(file, files[1].Data, 0o644); err != nil {
			t.Fatal(err)
		}
		// A named set shows that this pair of programs is one that does not get along.
		script := newer + " -f " + file + " && " + older + " list sets && " + older + " list ruleset && " +
			newer + " 'add table ip x; add set ip x named { type ipv4_addr; flags interval; elements = { 10.0.0.0/8 }; }' && if " + older + " list sets 2>/dev/null; then echo both get along; fi"
		out, err := exec.CommandContext(ctx, "unshare", "--net", "sh", "-c", script).CombinedOutput()
		if err != nil || !strings.Contains(string(out), "masquerade") || strings.Contains(string(out), "get along") {
			t.Errorf("%s: %v\n%s", tt.node, err, out)
		}
	}
}

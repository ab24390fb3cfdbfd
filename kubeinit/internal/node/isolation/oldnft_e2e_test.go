//go:build e2ekube

package isolation

import (
	"net/netip"
	"os/exec"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/lab/suitebin"
)

// The nft in kube-proxy's image is older than that of many hosts, and crashes on some of their sets; see package podnet.
func TestRulesOfANewNftAreListedByAnOldOne(t *testing.T) {
	cache, err := suitebin.NFT.CacheFolder()
	if err != nil {
		t.Fatal(err)
	}
	old, err := suitebin.NFT.Fetch(t.Context(), cache, "1.0.6", "bookworm")
	if err != nil {
		t.Fatal(err)
	}
	host, err := suitebin.NFT.Fetch(t.Context(), cache, "1.1.", "trixie")
	if err != nil {
		t.Fatal(err)
	}
	c := newConfig()
	c.Internet = true
	pods := []Pod{
		{"tenant-alice", "veth2", "02:00:00:00:00:02", []netip.Addr{netip.MustParseAddr("10.128.16.2"), netip.MustParseAddr("fd00:128::2")}},
		{"tenant-alice", "veth3", "02:00:00:00:00:03", []netip.Addr{netip.MustParseAddr("10.128.16.3"), netip.MustParseAddr("fd00:128::3")}},
	}
	cmd := exec.CommandContext(t.Context(), "unshare", "--net", "sh", "-c", "$0 -f - && $1 list sets && $1 --json list chains && $1 list ruleset",
		strings.Join(host.Command, " "), strings.Join(old.Command, " "))
	cmd.Stdin = strings.NewReader(render(c, pods, nil, nil))
	if out, err := cmd.CombinedOutput(); err != nil || !strings.Contains(string(out), "goto outbound") {
		t.Errorf("%v\n%s", err, out)
	}
}

package firewall

import (
	"net/netip"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/golden"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/preflighttest"
)

func TestFirewall(t *testing.T) {
	for _, kind := range []Kind{NFT, VyOS} {
		for _, mode := range []inventory.Endpoint{inventory.EndpointProxy, inventory.EndpointHAProxy} {
			inv := preflighttest.Inventory()
			inv.Cluster.Endpoint = mode
			got, err := Render(inv, kind)
			if err != nil {
				t.Fatal(err)
			}
			golden.Check(t, "firewall-"+string(kind)+"-"+string(mode)+".txt", got)
		}
	}
	if _, err := Render(preflighttest.Inventory(), "pf"); err == nil || !strings.Contains(err.Error(), "want nft, ufw, firewalld or vyos") {
		t.Errorf("unknown kind: %v", err)
	}
}

func TestIPTablesFixIsAlsoWrittenToTheRulesFile(t *testing.T) {
	const nat, reject = "*nat\nCOMMIT\n", "*filter\n-A FORWARD -j REJECT\n"
	dir := t.TempDir()
	if err := os.WriteFile(dir+"/rules.v4", []byte(reject+"COMMIT\n"+nat), 0o600); err != nil {
		t.Fatal(err)
	}
	f := &facts.Facts{IPTablesFiles: []string{"rules.v4", "rules.v6"}}
	fix := AcceptIn(f, facts.Chain{Family: "ip", Table: "filter", Chain: "FORWARD"}, []Rule{{Forward: true, From: []netip.Prefix{netip.MustParsePrefix("10.128.0.0/14")}}})
	cmd := exec.CommandContext(t.Context(), "sh", "-c", "iptables() { :; }; "+fix+" && cat rules.v4")
	cmd.Dir = dir
	if got, err := cmd.CombinedOutput(); err != nil || string(got) != reject+"-I FORWARD -s 10.128.0.0/14 -j ACCEPT\nCOMMIT\n"+nat {
		t.Errorf("%s: %v\n%s", fix, err, got)
	}
}

func TestRulesOpenWhatTheInventoryExposes(t *testing.T) {
	inv := preflighttest.Inventory()
	inv.Sites[0].Mesh = inventory.MeshNode
	inv.Cluster.Expose = inventory.Exposure{inventory.ExposeAPI}
	got := strings.Join(ufwCommands(rulesOf(inv, inv.Host("master01"))), "\n")
	if !strings.Contains(got, "allow 6443/tcp") || strings.Contains(got, "allow 10250/tcp") {
		t.Errorf("want only the API open to all addresses:\n%s", got)
	}
}

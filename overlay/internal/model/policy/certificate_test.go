package policy

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

func TestCertificateStandsForAClientOfItsOwnSite(t *testing.T) {
	f, err := ParseFile("f", "allow from cert:hq/Anna_B to any\nallow from any to cert:hq/anna_b\ndeny from any to any\n")
	if err != nil {
		t.Fatal(err)
	}
	signed, err := f.Signed()
	if err == nil {
		f, err = ParseSigned("f", signed)
	}
	if err != nil {
		t.Fatal(err)
	}
	client, host := netip.MustParseAddr("10.8.0.2"), netip.MustParseAddr("192.168.1.1")
	for claim, want := range map[[3]string]bool{
		{"planet", "hq", "Anna B"}: true, {"planet", "hq", "ben"}: false, {"planet", "oslo", "Anna B"}: false, {"uni", "hq", "Anna B"}: false,
	} {
		server := Member{Organisation: claim[0], Site: claim[1], Clients: []record.Client{{Name: record.HashName(claim[2]), Prefix: netip.PrefixFrom(client, 32)}}}
		filters := []Filter{At(Member{Organisation: "planet", Site: "lima"}, f.Rules, []Member{server})}
		if server.Organisation == "planet" {
			filters = append(filters, At(server, f.Rules, nil).Inside())
		}
		for _, filter := range filters {
			if filter.Admits(Flow{From: client, To: host}) != want || filter.Admits(Flow{From: host, To: client}) != want || filter.Admits(Flow{From: client.Next(), To: host}) {
				t.Errorf("%v: want %v for the client, and a denial for its neighbour", claim, want)
			}
		}
	}
}

func clientAt(name, address string) []record.Client {
	return []record.Client{{Name: record.HashName(name), Prefix: netip.MustParsePrefix(address + "/32")}}
}

// The record of the other gateway still says that anna has the address, and bob has it by now.
func TestLocalRuleDoesNotAdmitTheNextHolderOfAnAddress(t *testing.T) {
	rules, err := ParseLocal("planet", []string{"allow from cert:hq/anna to any", "deny from any to any"})
	if err != nil {
		t.Fatal(err)
	}
	anna := clientAt("anna", "10.8.0.2")
	server := Member{Organisation: "planet", Site: "hq", Clients: anna, OwnClients: anna}
	flow := Flow{From: netip.MustParseAddr("10.8.0.2"), To: netip.MustParseAddr("192.168.1.1")}
	for _, self := range []Member{{Organisation: "planet", Site: "lima"}, {Organisation: "planet", Site: "hq", Clients: anna}} {
		if At(self, rules, []Member{server}).Admits(flow) {
			t.Errorf("a gateway of %s trusts the record of another gateway", self.Site)
		}
		mesh := Mesh{Organisation: "planet", Members: []Member{self, server}}
		if got := mesh.LocalWarnings(rules, []Member{self})[0]; !strings.Contains(got, "signed policy") {
			t.Errorf("a gateway of %s warns %q", self.Site, got)
		}
	}
	if !At(server, rules, nil).Inside().Admits(flow) {
		t.Error("the gateway of the client refuses the client")
	}
	if got := (Mesh{Organisation: "planet", Members: []Member{server}}).LocalWarnings(rules, []Member{server})[0]; got != "" {
		t.Errorf("the gateway of the client warns %q", got)
	}
}

func TestCertificateDoesNotCoverAnotherClientInsideItsPrefix(t *testing.T) {
	rules := mustParse(t, "allow from cert:hq/anna to any\ndeny from any to any").Rules
	clients := []record.Client{
		{Name: record.HashName("anna"), Prefix: netip.MustParsePrefix("10.5.0.0/16")},
		{Name: record.HashName("bob"), Prefix: netip.MustParsePrefix("10.5.1.0/24")},
	}
	inside := At(Member{Site: "hq", Clients: clients, OwnClients: clients}, rules, nil).Inside()
	for from, allowed := range map[string]bool{"10.5.0.9": true, "10.5.1.9": false} {
		if got := inside.Admits(Flow{From: netip.MustParseAddr(from), To: netip.MustParseAddr("192.168.1.1")}); got != allowed {
			t.Errorf("from %s: allowed is %v", from, got)
		}
	}
}

func TestOwnClientOverridesTheLeaseOfThePartner(t *testing.T) {
	rules, err := Parse("acl", "allow from cert:hq/anna to any\nallow from any to cert:hq/anna\ndeny from any to any")
	if err != nil {
		t.Fatal(err)
	}
	anna := slices.Concat(clientAt("anna", "10.8.0.2"), clientAt("anna", "10.8.0.3"))
	bob := clientAt("bob", "10.8.0.2")
	self := Member{Organisation: "planet", Site: "hq", Clients: slices.Concat(bob, anna), OwnClients: bob}
	pool := []netip.Prefix{netip.MustParsePrefix("10.8.0.0/24")}
	peers := []Member{
		{Organisation: "planet", Site: "hq", Clients: anna},
		{Organisation: "planet", Site: "lima", Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.1.0/24")}},
	}
	host := netip.MustParseAddr("192.168.1.1")
	for address, want := range map[string]bool{"10.8.0.2": false, "10.8.0.3": true} {
		client := netip.MustParseAddr(address)
		filter := At(self, rules, peers)
		got := [...]bool{
			filter.Inside().Admits(Flow{From: client, To: host}),
			filter.Admits(Flow{From: host, To: client}),
			ClientsAt(self, pool, rules, peers).Admits(Flow{From: client, To: host}),
		}
		if got != [...]bool{want, want, want} {
			t.Errorf("%s within the site, from another site and to another site: got %v, want %v", address, got, want)
		}
	}
}

func TestExemptionOfARemoteClientNeedsALaterDenyRule(t *testing.T) {
	const remote, own, deny = "allow from cert:lima/anna to any", "allow from cert:hq/anna to any", "deny from any to any"
	for _, tt := range []struct {
		lines []string
		want  string
	}{
		{[]string{own, remote, deny}, remote},
		{[]string{own, deny}, ""},
		{[]string{deny, remote}, ""},
		{[]string{"deny from cert:lima/anna to any", deny}, ""},
	} {
		if got := ExemptionOfRemoteClient("hq", tt.lines); got != tt.want {
			t.Errorf("%q: got %q, want %q", tt.lines, got, tt.want)
		}
	}
}

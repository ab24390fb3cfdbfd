package policy

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

func TestGatewayOfAClientGivesTheVerdictOfTheDestination(t *testing.T) {
	list := func(text string) []netip.Prefix { return []netip.Prefix{netip.MustParsePrefix(text)} }
	pool := list("10.8.0.0/24")
	hq := Member{Organisation: "planet", Site: "hq", Prefixes: pool}
	hq.Clients = []record.Client{{Name: record.HashName("anna"), Prefix: netip.MustParsePrefix("10.8.0.2/32")}}
	peers := []Member{
		{Organisation: "planet", Site: "lima", Prefixes: list("192.168.0.0/16"), Internet: site.Internet},
		{Organisation: "planet", Site: "oslo", Prefixes: list("192.168.3.0/24")},
		{Organisation: "planet", Site: "rome", Prefixes: list("192.168.4.0/24")},
		{Organisation: "uni", Site: "kyoto", Prefixes: list("192.168.5.0/24")},
	}
	exit := peers[0]
	exit.NotInternet = cidr.Normalize(site.Private)
	receivers := map[string]Member{
		"192.168.2.1": exit, "198.51.101.1": exit, "192.168.3.1": peers[1], "192.168.4.1": peers[2], "192.168.5.1": peers[3],
	}
	r := rand.New(rand.NewPCG(1, 2))
	pick := func(words ...string) string { return words[r.IntN(len(words))] }
	var denied int
	for range 300 {
		lines := []string{"allow from cert:hq/anna to site:oslo tcp 22"}
		for range 4 {
			lines = append(lines, fmt.Sprintf("%s from %s to %s %s", pick("allow", "deny"),
				pick("any", "cert:hq/anna", "cert:hq/bob", "site:hq", "site:oslo", "10.0.0.0/8"),
				pick("any", "site:lima", "site:oslo", "site:hq", "internet", "192.168.2.0/23"), pick("", "tcp 22", "udp")))
		}
		rules, err := Parse("acl", strings.Join(lines, "\n"))
		if err != nil {
			t.Fatal(err)
		}
		f := ClientsAt(hq, pool, rules, peers)
		for to, receiver := range receivers {
			flow := Flow{From: netip.MustParseAddr(pick("10.8.0.2", "10.8.0.3")), To: netip.MustParseAddr(to), Protocol: TCP, Port: 22}
			decidesAlone := receiver.Organisation != hq.Organisation
			want := decidesAlone || At(receiver, rules, []Member{hq}).Admits(flow)
			if got := f == nil || f.Admits(flow); got != want {
				t.Fatalf("%q: %+v is allowed: %v, want %v", lines, flow, got, want)
			}
			if !want {
				denied++
			}
		}
	}
	if denied == 0 {
		t.Error("no flow is denied")
	}
}

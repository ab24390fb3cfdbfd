//go:build firewalls && integration && linux

package fw

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
)

func TestPortsThatAreForwardedForEverySourceAreReflected(t *testing.T) {
	if !isolated(t) {
		return
	}
	sh(t, `dnat="-t nat -A PREROUTING -i wan0 -j DNAT"
		iptables-nft $dnat --to 10.0.0.1 -p tcp -m multiport --dports 80,443
		iptables-nft $dnat --to 10.0.0.2 -p tcp --dport 22 -s 198.51.100.1
		iptables-legacy $dnat --to 10.0.0.3:25 -p tcp --dport 2525
		nft 'table ip own { chain c { type nat hook prerouting priority dstnat
			udp dport 10000-20000 accept
			iifname lan0 udp dport 53 dnat to 10.0.0.4
			iifname wan0 udp dport { 5060, 10001 } dnat to 10.0.0.5; }; }'`)
	f, err := Open(Config{Link: "pm0"})
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	public := policy.Filter{Rules: []policy.Rule{{To: policy.Who{Prefix: netip.MustParsePrefix("203.0.113.1/32")}}}}
	err = f.Apply(Desired{Exit: Exit{Uplinks: []string{"wan0"}}, Networks: []Network{{Link: "wan0"}}, Policy: policy.Filter{Public: &public}})
	if err != nil {
		t.Fatal(err)
	}
	var got []string
	for _, p := range f.foreignNAT.reflected {
		got = append(got, fmt.Sprint(p.From.Port(), ">", p.To))
	}
	if want := []string{"80>10.0.0.1:80", "443>10.0.0.1:443", "2525>10.0.0.3:25", "5060>10.0.0.5:5060"}; !slices.Equal(got, want) {
		t.Errorf("reflected %q, want %q", got, want)
	}
}

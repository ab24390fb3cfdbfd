//go:build kernel && linux

package meshlab_test

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/lab/meshlab"
)

const (
	offloads   = "chain forward of table inet fw4 may offload the flows of"
	mayOffload = "meshd cannot read chain forward of table inet fw4, which may offload the flows of"

	exceptOverlay = "iifname != pm0 oifname != pm0"
	// The nftables library cannot decode a conntrack match with a direction, and then returns no rule of the chain.
	unreadableMatch = "ct original packets > 10"
)

// matchOfFix finds the match that meshd advises for the rule with flow add.
var matchOfFix = regexp.MustCompile(`or put (.*) at the start of each rule with flow add`)

// offloadLab has two sites. The gateway gw20 has a second tunnel, for an OpenVPN router.
type offloadLab struct {
	*meshlab.Lab
	t *testing.T
}

func newOffloadLab(ctx context.Context, t *testing.T) offloadLab {
	t.Helper()
	lab := offloadLab{newKernelLab(ctx, t), t}
	gateways := meshlab.ReferenceGateways(lab.World().Topology())
	lab.must(lab.Up(ctx, "acme", gateways))
	lab.must(lab.Stop(ctx, "gw20"))
	key := strings.Repeat("0123456789abcdef0123456789abcdef\n", 16)
	lab.must(lab.Shell(ctx, "gw20", fmt.Sprintf(`umask 077; cat >router.key <<EOF
-----BEGIN OpenVPN Static key V1-----
%s-----END OpenVPN Static key V1-----
EOF
cat >meshd.yaml <<EOF
openvpn:
  - name: router
    mode: static
    listen: ":1195"
    tunnel: {local: 10.90.0.1, peer: 10.90.0.2}
    key: router.key
    cipher: AES-256-CBC
    prefixes: [%s/32]
EOF`, key, gateways[1].Prefixes[0].Addr().Next().Next().Next())))
	lab.must(lab.Run(ctx, "gw20", "--config", "meshd.yaml"))
	return lab
}

func (l offloadLab) must(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

// load gives gw20 a forward chain with one rule, in a table with a flowtable.
func (l offloadLab) load(ctx context.Context, rule string) {
	l.t.Helper()
	l.must(l.Shell(ctx, "gw20", fmt.Sprintf(`nft 'table inet fw4; delete table inet fw4; table inet fw4 {
		flowtable ft { hook ingress priority filter; devices = { eth0, eth1 }; }
		chain forward { type filter hook forward priority filter; %s; }
	}'`, rule)))
}

// offload loads the rule of OpenWrt's firewall4 for "software flow offloading", with a further match.
func (l offloadLab) offload(ctx context.Context, match string) {
	l.t.Helper()
	l.load(ctx, match+" meta l4proto { tcp, udp } flow add @ft")
}

// await runs the meshd under test until its output has a text, and returns that output. The exit code does not count.
func (l offloadLab) await(ctx context.Context, host, text string, args ...string) (output string) {
	l.t.Helper()
	l.must(meshlab.Await(ctx, func() error {
		if output = l.output(ctx, host, args...); !strings.Contains(output, text) {
			return fmt.Errorf("meshd %s at %s lacks %q:\n%s", args, host, text, output)
		}
		return nil
	}))
	return output
}

func (l offloadLab) output(ctx context.Context, host string, args ...string) string {
	out, _ := l.World().Host(host).Command(ctx, os.Getenv("MESHD"), args...).CombinedOutput()
	return string(out)
}

func (l offloadLab) advisedMatch(output string) string {
	l.t.Helper()
	found := matchOfFix.FindStringSubmatch(output)
	if found == nil {
		l.t.Fatalf("the output has no fix:\n%s", output)
	}
	return found[1]
}

func TestKernelFlowOffloadingFailsHealthUntilItExcludesEveryTunnel(t *testing.T) {
	ctx := within(t, 5*time.Minute)
	lab := newOffloadLab(ctx, t)
	lab.must(lab.Shell(ctx, "gw10", "echo deny from any to any tcp 23 >policy"))
	_, err := lab.Meshd(ctx, "gw10", "policy", "set", "policy", "--yes")
	lab.must(err)
	awaitEnforced := func() {
		t.Helper()
		lab.await(ctx, "gw20", "1 of 1 other gateways up", "health")
		lab.must(meshlab.Await(ctx, func() error {
			if policy := lab.output(ctx, "gw10", "policy", "show"); strings.Contains(policy, "enforce no ACL") {
				return fmt.Errorf("the issuer still says:\n%s", policy)
			}
			return nil
		}))
	}

	for _, tt := range []struct{ match, want string }{{"", offloads}, {exceptOverlay, offloads}, {unreadableMatch, mayOffload}} {
		lab.offload(ctx, tt.match)
		lab.await(ctx, "gw20", tt.want, "health")
		lab.await(ctx, "gw10", "enforce no ACL", "policy", "show")
		lab.offload(ctx, lab.advisedMatch(lab.await(ctx, "gw20", "flow add", "status")))
		awaitEnforced()
	}

	// An unreadable chain cannot offload flows if its own table has no flowtable.
	lab.offload(ctx, "")
	lab.await(ctx, "gw20", offloads, "health")
	lab.must(lab.Shell(ctx, "gw20", fmt.Sprintf(
		"nft 'table inet other { chain forward { type filter hook forward priority filter; %s accept; }; }'", unreadableMatch)))
	lab.load(ctx, "accept")
	awaitEnforced()
}

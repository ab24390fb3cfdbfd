//go:build integration

package steps

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/lab/netlab"

	"github.com/google/go-cmp/cmp"
)

func TestCleaningLeavesTheNetworkOfOthers(t *testing.T) {
	const before = `table ip filter {
	chain INPUT {
		type filter hook input priority filter; policy accept;
		tcp dport 22 accept
	}
}
`
	const cluster = `
table ip nat {
	chain KUBE-KUBELET-CANARY {
	}
	chain CNI-HOSTPORT-SETMARK {
		meta mark set mark or 0x2000
	}
	chain CNI-HOSTPORT-DNAT {
		tcp dport 80 jump CNI-HOSTPORT-SETMARK
	}
	chain PREROUTING {
		type nat hook prerouting priority dstnat; policy accept;
		fib daddr type local counter jump CNI-HOSTPORT-DNAT
	}
}
table ip filter {
	chain KUBE-FIREWALL {
		ip saddr 127.0.0.0/8 drop
	}
	chain INPUT {
		counter jump KUBE-FIREWALL
	}
}
table ip6 mangle {
	chain KUBE-IPTABLES-HINT {
	}
}
table ip kube-proxy {
	chain services {
	}
}
`
	// What an operator has added since.
	const since = `table inet operator {
	chain forward {
		type filter hook forward priority filter; policy drop;
		iifname "veth-theirs" accept
	}
}
table ip6 filter {
	chain INPUT {
		type filter hook input priority filter; policy drop;
	}
}
`
	script := `set -eu
nft -f - <<'END'
` + before + `END
links=$(ls /sys/class/net | tr '\n' ' '); tables=$(nft list tables)
nft -f - <<'END'
` + cluster + since + `END
ip link add pmpods0 type bridge
ip link add veth123 type veth peer name pod0
ip link set veth123 master pmpods0
ip link add veth-theirs type veth peer name other
set +eu
` + cleanNetwork([]string{"lo"}, []string{"table ip filter"}) + `
nft -s list ruleset
ls /sys/class/net
`
	for range 2 {
		out, err := exec.CommandContext(t.Context(), "unshare", "--net", "--mount-proc", "--fork", "--pid", "sh", "-c", "mount -t sysfs sysfs /sys && "+script).CombinedOutput()
		if err != nil {
			t.Fatalf("%v\n%s", err, out)
		}
		want := before + since + "lo\nother\nveth-theirs\n"
		if diff := cmp.Diff(lines(want), lines(string(out))); diff != "" {
			t.Errorf("what is left: -want +got:\n%s", diff)
		}
		script = strings.Replace(script, "nft -s list ruleset", cleanNetwork([]string{"lo"}, []string{"table ip filter"})+"nft -s list ruleset", 1) // and a second time
	}
}

// lines are the lines of a text, without indentation.
func lines(text string) (out []string) {
	for line := range strings.Lines(text) {
		out = append(out, strings.TrimSpace(line))
	}
	return out
}

func TestMain(m *testing.M) {
	if err := netlab.Elevate(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

package command

import (
	"strings"
	"testing"
	"unicode"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/status"
)

func TestWhatANodeSaysOfItselfCannotDriveTheTerminal(t *testing.T) {
	const hostile = "v1.37.2\x1b]0;owned\a\x1b[2J\nworker02  ready  192.168.20.102"
	for name, s := range map[string]status.Cluster{
		"version of the kubelet":   {Nodes: []status.Node{{Name: "worker01", Joined: true, Kubelet: hostile}}},
		"address":                  {Nodes: []status.Node{{Name: "worker01", Joined: true, Address: hostile}}},
		"name of a member of etcd": {Members: []etcd.Member{{ID: "1", Name: hostile}}},
	} {
		t.Run(name, func(t *testing.T) {
			var b strings.Builder
			cmd := new(cobra.Command)
			cmd.SetOut(&b)
			printStatus(cmd, s)
			for line := range strings.Lines(b.String()) {
				for _, r := range strings.TrimSuffix(line, "\n") {
					if !unicode.IsPrint(r) {
						t.Fatalf("control character %q is printed: %q", r, b.String())
					}
				}
				if strings.HasPrefix(line, "worker02") {
					t.Errorf("a node that is not there is shown: %q", b.String())
				}
			}
		})
	}
}

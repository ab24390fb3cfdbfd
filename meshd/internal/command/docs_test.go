package command

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
)

func readDoc(t *testing.T, name string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("../../..", "docs", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func TestDocumentedConfigurationHasNoFaults(t *testing.T) {
	for name, least := range map[string]int{
		"reference/configuration.md": 3, "reference/openvpn.md": 3, "wireguard.md": 2, "keepalived.md": 1, "testbed/planet.md": 1,
		"laptops-and-ci.md": 3, "monitoring.md": 1, "access.md": 2, "nat.md": 2, "dns.md": 1, "exit-nodes.md": 3, "queueing.md": 2,
	} {
		page := readDoc(t, name)
		if _, gateways, isShared := strings.Cut(page, "\n## Between gateways\n"); isShared { // the part before has Kubernetes objects
			page = gateways
		}
		blocks := strings.Split(page, "```yaml\n")[1:]
		if len(blocks) < least {
			t.Errorf("docs/%s has %d yaml blocks, want at least %d", name, len(blocks), least)
		}
		for _, block := range blocks {
			text, _, _ := strings.Cut(block, "```")
			if _, err := conf.Parse("docs/"+name, []byte(text)); err != nil {
				t.Error(err)
			}
		}
	}
}

func TestDocumentedCommandsAndFlagsExist(t *testing.T) {
	command := regexp.MustCompile("(?:^|[`$;&] *|    )meshd ([a-z]+)([^\n`|#&]*)")
	flag := regexp.MustCompile(`--([a-z-]+)`)
	for _, name := range []string{
		"../README.md", "tutorial.md", "reference/configuration.md", "operations.md", "troubleshooting.md", "upgrading.md", "trust.md",
		"organisations.md", "policy.md", "keepalived.md", "nat.md", "wireguard.md", "testbed/planet.md", "laptops-and-ci.md",
		"dns.md", "exit-nodes.md", "migrate-from-openvpn.md", "migrate-tunnels.md",
		"migrate-routers.md", "install.md", "access.md", "routing.md",
	} {
		matches := command.FindAllStringSubmatch(readDoc(t, name), -1)
		if len(matches) < 3 {
			t.Errorf("docs/%s: found %d commands, want more", name, len(matches))
		}
		for _, m := range matches {
			root := newRoot()
			root.InitDefaultCompletionCmd()
			cmd, _, err := root.Find(append(m[1:2:2], strings.Fields(m[2])...)) // with subcommands
			if err != nil {
				t.Errorf("docs/%s: %q: %v", name, m[0], err)
				continue
			}
			for _, f := range flag.FindAllStringSubmatch(m[2], -1) {
				if cmd.Flags().Lookup(f[1]) == nil {
					t.Errorf("docs/%s: %q: no flag --%s", name, m[0], f[1])
				}
			}
		}
	}
}

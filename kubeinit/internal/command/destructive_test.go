package command

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/cluster"
)

// These commands destroy nothing but their output file, and these flags let no command destroy more.
var (
	harmlessCommands = []string{
		"backup", "bundle create", "bundle list", "certs renew", "check", "etcd snapshot", "init", "invite create", "invite list",
		"kubeconfig", "plan", "report", "status", "tenant add", "tenant list", "tenant update", "version", "schema",
	}
	harmlessFlags = []string{
		"bundle", "cpu", "drain-timeout", "dry-run", "file", "from", "identity", "json", "keep-containerd", "keep-failed", "limit", "memory", "parallel",
		"keep-lent", "redecide", "server", "skip-unreachable", "verbose",
	}
)

// A new command or flag fails this test until it is declared harmless, or is behind the guard and in the manual.
func TestEveryCommandAndFlagIsHarmlessOrListed(t *testing.T) {
	_, text, _ := strings.Cut(mustReadText(t, "../../../docs/kubernetes/operations.md"), "\n## Destructive actions\n")
	page, _, _ := strings.Cut(text, "\n### Backup first")
	_, outputs, _ := strings.Cut(text, "\n### Output files")
	outputs, _, _ = strings.Cut(outputs, "\n#")
	inTable := func(section, command string) bool {
		return regexp.MustCompile("(?m)^\\| [^|]*`" + command + "[` ]").MatchString(section)
	}
	listed := 0
	var visit func(*cobra.Command)
	visit = func(cmd *cobra.Command) {
		name, destructive := strings.TrimPrefix(cmd.CommandPath(), "kubeinit "), slices.Contains(cluster.Destructive, cmd.CommandPath())
		switch {
		case cmd.Hidden:
		case cmd.HasSubCommands():
			for _, sub := range cmd.Commands() {
				visit(sub)
			}
		case destructive == slices.Contains(harmlessCommands, name):
			t.Errorf("%s must be either in cluster.Destructive or harmless", name)
		case (cmd.Flag("out") != nil) != inTable(outputs, name):
			t.Errorf("%s: the table of output files does not agree with the flag --out", name)
		case destructive:
			if listed++; !inTable(page, name) {
				t.Errorf("the manual does not say what %s destroys", name)
			}
			cmd.Flags().VisitAll(func(f *pflag.Flag) {
				if !slices.Contains(harmlessFlags, f.Name) && !strings.Contains(page, "--"+f.Name) {
					t.Errorf("%s --%s must be either harmless or in the manual", name, f.Name)
				}
			})
		}
	}
	if visit(newRoot()); listed != len(cluster.Destructive) {
		t.Errorf("%d of the commands %q exist", listed, cluster.Destructive)
	}
}

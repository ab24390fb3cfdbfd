package command

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// allCommands returns the commands that the help lists, at any depth.
func allCommands(parent *cobra.Command) (all []*cobra.Command) {
	for _, cmd := range parent.Commands() {
		if cmd.IsAvailableCommand() {
			all = append(append(all, cmd), allCommands(cmd)...)
		}
	}
	return all
}

// meshd runs the program in this process, without input.
func meshd(t *testing.T, args ...string) (code int, output string) {
	var out strings.Builder
	return run(t.Context(), args, nil, strings.NewReader(""), &out, &out), out.String()
}

func TestEveryCommandHasAGroupAndChecksItsArguments(t *testing.T) {
	for _, cmd := range allCommands(newRoot()) {
		if cmd.Short == "" || cmd.Parent() == cmd.Root() && cmd.GroupID == "" {
			t.Errorf("%s: want a short description, and a group in newRoot", cmd.CommandPath())
		}
		if cmd.Runnable() && cmd.Args == nil {
			t.Errorf("%s would ignore surplus arguments: set Args", cmd.CommandPath())
		}
	}
}

func TestEveryNounHasListAndShow(t *testing.T) {
	for _, noun := range newRoot().Commands() {
		verbs := []string{"list", "show"}
		switch {
		case noun.Name() == "certificate": // a signing request is a file
			verbs = verbs[1:]
		case noun.Name() == "rotate", !noun.HasSubCommands() && !isPlural(noun.Name()):
			continue // no noun
		}
		for _, verb := range verbs {
			if cmd, _, _ := noun.Find([]string{verb}); cmd == noun {
				t.Errorf("meshd %s %s is no command", noun.Name(), verb)
			}
		}
	}
}

// withoutJSON says why a command has no --json. Those that ask for confirmation print a preview, and need no entry.
var withoutJSON = map[string]string{
	"meshd authority import":    "it prints no data",
	"meshd authority new":       "it prints one key",
	"meshd backup":              "it writes a file",
	"meshd restore":             "it prints instructions",
	"meshd certificate request": "it prints a file",
	"meshd drain":               "it prints progress; status --json has the result",
	"meshd export":              "it prints a file",
	"meshd impair replay":       "it prints progress",
	"meshd init":                "it prints instructions",
	"meshd join":                "it prints instructions",
	"meshd openvpn":             "it prints a file",
	"meshd planet export":       "it prints a file",
	"meshd planet import":       "it writes a JSON file",
	"meshd policy confirm":      "it prints no data",
	"meshd record":              "it writes a JSON file",
	"meshd run":                 "it has --log-format json",
	"meshd schema":              "it prints a JSON file",
	"meshd unit":                "it prints a file",
	"meshd cleanup":             "it prints no data",
	"meshd killswitch":          "it prints no data",
}

func TestEveryCommandThatPrintsDataHasJSON(t *testing.T) {
	for _, cmd := range allCommands(newRoot()) {
		if cmd.Runnable() && cmd.Flag("json") == nil && cmd.Flag("yes") == nil && withoutJSON[cmd.CommandPath()] == "" {
			t.Errorf("%s: want --json (querying or withJSON), or a reason in withoutJSON", cmd.CommandPath())
		}
	}
}

func TestEveryDurationTakesDays(t *testing.T) {
	found := 0
	for _, cmd := range allCommands(newRoot()) {
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if f.Value.Type() != "duration" {
				return
			}
			found++
			args := append(strings.Fields(cmd.CommandPath())[1:], "--"+f.Name, "1d12h", "--help")
			if code, output := meshd(t, args...); code != 0 {
				t.Errorf("%v: %s", args, output)
			}
		})
	}
	if found < 8 {
		t.Errorf("found %d duration flags, want more", found)
	}
}

func TestEveryGatewayArgumentTakesASite(t *testing.T) {
	for _, cmd := range allCommands(newRoot()) {
		for word := range strings.FieldsSeq(cmd.Use) {
			if strings.Contains(word, "GATEWAY") && !strings.Contains(word, "SITE") {
				t.Errorf("%s: %s should take a site too; see resolver", cmd.CommandPath(), word)
			}
		}
	}
}

// Only running a command shows what it makes of "-", so a script must do that for every file that a command takes.
func TestEveryFileIsTriedAsStandardInput(t *testing.T) {
	files, _ := filepath.Glob("testdata/script/*.txtar")
	var scripts strings.Builder
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		scripts.Write(text)
	}
	for _, cmd := range allCommands(newRoot()) {
		want := func(what, pattern string) {
			if !regexp.MustCompile(`(?m)` + cmd.CommandPath() + `( .*)? ` + pattern + `( |$)`).MatchString(scripts.String()) {
				t.Errorf(`%s: no script gives "-" as %s; read it with readInput`, cmd.CommandPath(), what)
			}
		}
		if words := strings.Fields(cmd.Use); len(words) > 1 && strings.Contains(words[1], "FILE") {
			want(words[1], "-")
		}
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			// The daemon reads its configuration again, and output files come with key files beside them.
			if name, _ := pflag.UnquoteUsage(f); strings.HasSuffix(name, "FILE") && !slices.Contains([]string{"config", "output"}, f.Name) {
				want("--"+f.Name, "--"+f.Name+" -")
			}
		})
	}
}

func isPlural(name string) bool {
	return strings.HasSuffix(name, "s") && !slices.Contains([]string{"status", "vyos"}, name)
}

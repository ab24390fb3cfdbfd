package clitest

import (
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// Reference fails if file is not the Markdown command reference that the help texts of root generate.
// With update it rewrites the file instead. The name of the calling test must contain "CommandReference".
func Reference(t *testing.T, root *cobra.Command, file string, update bool) {
	t.Helper()
	cli.AcceptDays(root) // the page shows the defaults as --help does
	Generated(t, file, reference(root), update)
}

func updateCommand(root *cobra.Command) string {
	return fmt.Sprintf("go test ./%s/internal/command -run CommandReference -update", root.Name())
}

// reference is the whole page: the root's description, the common flags, an index by group, and a section for each command.
//
// The page describes each flag only once. A flag that many commands share, a common flag, is described at the top.
// Any other flag is described at the first command that has it, and later commands link to that command.
func reference(root *cobra.Command) string {
	var b strings.Builder
	fmt.Fprintf(&b, "# %s command reference\n\n<!-- Generated from the help texts. Do not edit; run: %s -->\n\n", root.Name(), updateCommand(root))
	writeDescription(&b, root)
	writeFlags(&b, "Flag", localFlags(root))
	common := commonFlags(root)
	fmt.Fprintf(&b, "`%s COMMAND --help` says which of these common flags the command takes. "+
		"The help has an example if a guide uses the command. `--out` and `--output` are the same flag.\n\n", root.Name())
	writeFlags(&b, "Common flag", common)
	b.WriteString("| Group | Commands |\n|---|---|\n")
	var ordered []*cobra.Command
	// The group "Other" has an empty ID, and so collects the commands without a group.
	for _, group := range append(slices.Clone(root.Groups()), &cobra.Group{Title: "Other"}) {
		members := slices.DeleteFunc(subcommands(root), func(c *cobra.Command) bool { return c.GroupID != group.ID })
		if len(members) > 0 {
			writeIndexRow(&b, strings.TrimSuffix(group.Title, ":"), members)
			ordered = append(ordered, members...)
		}
	}
	b.WriteString("\n")
	described := make(describedFlags)
	for _, row := range common {
		described[row] = commonLabel
	}
	for _, cmd := range ordered {
		writeCommand(&b, cmd, "##", described)
	}
	return strings.TrimSuffix(b.String(), "\n")
}

// subcommands returns the direct subcommands of cmd that --help lists.
func subcommands(cmd *cobra.Command) []*cobra.Command {
	return slices.DeleteFunc(slices.Clone(cmd.Commands()), func(c *cobra.Command) bool { return !c.IsAvailableCommand() })
}

func writeIndexRow(b *strings.Builder, title string, commands []*cobra.Command) {
	var links []string
	for _, c := range commands {
		links = append(links, sectionLink(c))
	}
	fmt.Fprintf(b, "| %s | %s |\n", title, strings.Join(links, ", "))
}

func sectionLink(cmd *cobra.Command) string {
	_, name, _ := strings.Cut(cmd.CommandPath(), " ")
	return fmt.Sprintf("[%s](#%s)", name, strings.ReplaceAll(cmd.CommandPath(), " ", "-"))
}

// writeCommand writes the section of a command, and then those of its subcommands, one heading level deeper.
func writeCommand(b *strings.Builder, cmd *cobra.Command, heading string, described describedFlags) {
	fmt.Fprintf(b, "%s %s\n\n", heading, cmd.CommandPath())
	if cmd.Runnable() && cmd.Use != cmd.Name() { // otherwise the usage only repeats the heading
		writeBlock(b, cmd.UseLine())
	}
	writeDescription(b, cmd)
	if len(cmd.Aliases) > 0 {
		fmt.Fprintf(b, "Alias: `%s`.\n\n", strings.Join(cmd.Aliases, "`, `"))
	}
	writeCommandFlags(b, cmd, described)
	for _, sub := range subcommands(cmd) {
		writeCommand(b, sub, heading+"#", described)
	}
}

// describedFlags has each flag that the page has described so far. The value is the label with which a later command
// refers to the description, such as "As for [run](#meshd-run)".
type describedFlags map[flagRow]string

// commonLabel is the label in describedFlags of the flags that are described at the top of the page.
const commonLabel = "Common flags"

// writeCommandFlags writes the table of the flags that the page has not described yet, and adds them to described.
// A flag that an earlier command has too is only named, with a link to that command. Common flags are left out.
func writeCommandFlags(b *strings.Builder, cmd *cobra.Command, described describedFlags) {
	var own []flagRow
	shared := make(map[string][]string) // the names of the flags that are already described, by label
	for _, row := range localFlags(cmd) {
		if label, ok := described[row]; ok {
			shared[label] = append(shared[label], row.name)
		} else {
			described[row] = "As for " + sectionLink(cmd)
			own = append(own, row)
		}
	}
	delete(shared, commonLabel)
	writeFlags(b, "Flag", own)
	for _, label := range slices.Sorted(maps.Keys(shared)) {
		fmt.Fprintf(b, "%s: `--%s`.\n\n", label, strings.Join(shared[label], "`, `--"))
	}
}

// writeDescription turns indented paragraphs of the help text into code blocks, and the others into prose.
func writeDescription(b *strings.Builder, cmd *cobra.Command) {
	text := cmd.Long
	if text == "" {
		text = cmd.Short + "."
	}
	for paragraph := range strings.SplitSeq(text, "\n\n") {
		if strings.Contains("\n"+paragraph, "\n  ") {
			writeBlock(b, paragraph)
		} else {
			b.WriteString(escape(paragraph) + "\n\n")
		}
	}
}

// writeBlock writes text as a code block, and removes an indent of two spaces from its lines.
func writeBlock(b *strings.Builder, text string) {
	fmt.Fprintf(b, "```text%s\n```\n\n", strings.ReplaceAll("\n"+text, "\n  ", "\n"))
}

// flagRow is a flag as the page describes it.
type flagRow struct {
	name, syntax, meaning string
}

// minCommonUses is how many commands must share a flag to make it a common flag.
const minCommonUses = 5

// commonFlags returns the flags that at least minCommonUses commands describe in the same words, sorted by name.
// If a name has several such descriptions, only the first is common.
func commonFlags(root *cobra.Command) []flagRow {
	var common []flagRow
	uses := make(map[flagRow]int)
	for queue := subcommands(root); len(queue) > 0; queue = queue[1:] {
		queue = append(queue, subcommands(queue[0])...)
		for _, row := range localFlags(queue[0]) {
			uses[row]++
			if uses[row] == minCommonUses {
				common = append(common, row)
			}
		}
	}
	slices.SortStableFunc(common, func(a, b flagRow) int { return strings.Compare(a.name, b.name) })
	return slices.CompactFunc(common, func(a, b flagRow) bool { return a.name == b.name })
}

func writeFlags(b *strings.Builder, title string, rows []flagRow) {
	if len(rows) == 0 {
		return
	}
	fmt.Fprintf(b, "| %s | Meaning |\n|---|---|\n", title)
	for _, row := range rows {
		fmt.Fprintf(b, "| `%s` | %s |\n", strings.ReplaceAll(row.syntax, "|", `\|`), escape(strings.ReplaceAll(row.meaning, "\n", " ")))
	}
	b.WriteString("\n")
}

// localFlags returns a row for each flag that cmd itself declares, except hidden flags.
func localFlags(cmd *cobra.Command) []flagRow {
	var rows []flagRow
	cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
		if f.Hidden {
			return
		}
		value, usage := pflag.UnquoteUsage(f)
		name := strings.TrimSpace("--" + f.Name + " " + value)
		if f.Shorthand != "" {
			name = "-" + f.Shorthand + ", " + name
		}
		switch f.DefValue {
		case "", "false", "0", "0s", "[]": // A zero value is not worth mentioning.
		case runtime.GOARCH: // the page must be the same on every machine
			usage += " (default: that of this machine)"
		default:
			usage += " (default " + f.DefValue + ")"
		}
		if len(f.Annotations[cobra.BashCompOneRequiredFlag]) > 0 {
			usage += " (required)"
		}
		rows = append(rows, flagRow{name: f.Name, syntax: name, meaning: usage})
	})
	return rows
}

// escape keeps Markdown from interpreting plain text.
func escape(text string) string {
	return strings.NewReplacer(`\`, `\\`, "|", `\|`, "*", `\*`, "<", `\<`, "~", `\~`).Replace(text)
}

package command

import (
	"fmt"
	"io"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// The colours by their meaning.
const (
	plain = textfmt.NoColour
	bold  = textfmt.Bold
	dim   = textfmt.Dim
	good  = textfmt.Green
	poor  = textfmt.Yellow
	bad   = textfmt.Red
)

// unbroken matches the next part of a text that must stay on one line. The alternatives are, in this order:
//   - "fix: " or "fix, " and all that follows, because the fix of a finding may be any command
//   - a command within a sentence, from the name of a known program to the next punctuation mark
//   - a number and a following word with a dot in it, which is a count with what it counts
//   - any other word
var unbroken = regexp.MustCompile(`^(?:fix[:,] .*|\(?(?:meshd|systemctl|journalctl|sysctl|ip|nft|ip6?tables|ufw|firewall-cmd|ethtool|modprobe|chmod|chown) .*?(?:[;:,.)] |$)|\d+ \S+\.\S+ ?|\S* ?)`)

// wrapped breaks text into lines that fit the terminal w, and leaves text whole for any other writer. The caller prints
// label before the result, so further lines are indented by the label's width. A command is never broken, so that it can be pasted.
func wrapped(w io.Writer, label, text string) string {
	columns, indent := cli.Width(w), utf8.RuneCountInString(label)
	if columns == 0 {
		return text
	}
	lines := []string{""}
	for text != "" {
		part := text[:max(len(unbroken.FindString(text)), 1)] // at least one byte, so that the loop ends
		last := &lines[len(lines)-1]
		text = text[len(part):]
		width := indent + utf8.RuneCountInString(strings.TrimRight(*last+part, " "))
		if *last != "" && width > columns {
			*last = strings.TrimRight(*last, " ")
			lines = append(lines, strings.TrimLeft(part, " "))
		} else {
			*last += part
		}
	}
	return strings.Join(lines, "\n"+strings.Repeat(" ", indent))
}

// printable replaces control characters, including line breaks.
func printable(s string) string {
	return strings.Map(func(r rune) rune {
		if !strconv.IsPrint(r) {
			return utf8.RuneError
		}
		return r
	}, s)
}

// coloured reports whether standard output is a terminal that accepts colours
// (https://no-color.org).
func coloured(cmd *cobra.Command) bool {
	std := cli.StdOf(cmd)
	return cli.IsTerminal(std.Out) && std.Getenv("NO_COLOR") == "" && std.Getenv("TERM") != "dumb"
}

// milliseconds shows a round trip time: 0.42, 23.4, 156.
func milliseconds(d time.Duration) string { return textfmt.Milliseconds(d, 2) }

// size shows a number of bytes in powers of 1000: 0 B, 999 B, 1.2 kB, 34 MB.
func size(n uint64) string {
	if n < 1000 {
		return strconv.FormatUint(n, 10) + " B"
	}
	value, unit := float64(n), 0
	for value >= 999.5 && unit < 6 { // 999.5 would be rounded to 1000
		value /= 1000
		unit++
	}
	digits := 0
	if value < 9.95 { // 9.95 would be rounded to 10.0
		digits = 1
	}
	return strconv.FormatFloat(value, 'f', digits, 64) + " " + string("BkMGTPE"[unit]) + "B"
}

// age shows how long ago t was, in its two largest units; "–" for no time.
func age(now, t time.Time) string {
	if t.IsZero() {
		return "–"
	}
	d := max(now.Sub(t), 0)
	switch {
	case d < time.Minute:
		return fmt.Sprintf("%ds", int(d.Seconds()))
	case d < time.Hour:
		return fmt.Sprintf("%dm%02ds", int(d.Minutes()), int(d.Seconds())%60)
	case d < 24*time.Hour:
		return fmt.Sprintf("%dh%02dm", int(d.Hours()), int(d.Minutes())%60)
	default:
		return fmt.Sprintf("%dd%02dh", int(d.Hours())/24, int(d.Hours())%24)
	}
}

// printWarningBlock prints an empty line and then the warnings. It prints nothing if there are no warnings.
func printWarningBlock(w io.Writer, lines []string, colour bool) {
	if len(lines) == 0 {
		return
	}
	fmt.Fprintln(w)
	printWarnings(w, lines, colour)
}

func printWarnings(w io.Writer, lines []string, colour bool) {
	for _, line := range lines {
		fmt.Fprintf(w, "%s %s\n", textfmt.Paint(colour, poor, "warning:"), wrapped(w, "warning: ", printable(line)))
	}
}

func joinPrefixes(prefixes []netip.Prefix) string {
	words := make([]string, len(prefixes))
	for i, prefix := range prefixes {
		words[i] = prefix.String()
	}
	return strings.Join(words, ", ")
}

// when returns effect if condition holds, and "" otherwise. Callers use it for any optional part of a message.
func when(condition bool, effect string) string {
	if condition {
		return effect
	}
	return ""
}

// abbreviate joins names for a message, and shortens a long list.
func abbreviate(names []string) string {
	const most = 8
	return textfmt.List(names, most)
}

// oneLine replaces control characters.
func oneLine(s string) string { return text(s).text }

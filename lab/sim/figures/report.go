package figures

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/lab/generated"
)

// realTarget writes the generated part of the document.
const realTarget = "make sim-real"

// WriteReal replaces what `make sim-real` generated in a document: real
// processes beside the model of their network.
func WriteReal(doc string, figures []Figure, day time.Time, machine string) error {
	var b strings.Builder
	fmt.Fprintf(&b, "Command: `%s`, %s. Machine: %s.\n", realTarget, day.Format(time.DateOnly), machine)
	b.WriteString(heading("what happens", "gateways", "system", "runs", "median", "smallest to largest", "not reached", "idle B/s", "during B/s"))
	for _, s := range scenarios {
		for _, n := range sizes(figures, s) {
			for _, system := range []System{Real, Model} {
				sum := Summarise(pick(figures, s, system, n))
				if sum.Count == 0 {
					continue
				}
				row(&b, titles[s], strconv.Itoa(n), string(system), strconv.Itoa(sum.Count), sum.text(0.5),
					sum.text(0)+" to "+sum.text(1), misses(sum), rate(sum.Idle), rate(sum.During))
			}
		}
	}
	return generated.Write(doc, realTarget, b.String())
}

// titles are the names of the scenarios in the table.
var titles = map[Scenario]string{MassStart: "mass start", Heal: "healing of a partition"}

// none stands where there is no value.
const none = "–"

func heading(columns ...string) string {
	return "\n| " + strings.Join(columns, " | ") + " |\n" + strings.Repeat("|---", len(columns)) + "|\n"
}

func row(b *strings.Builder, cells ...string) {
	b.WriteString("| " + strings.Join(cells, " | ") + " |\n")
}

// text is a quantile of Took.
func (s Summary) text(q float64) string {
	return seconds(s.quantile(q).Took, s.AtLeast(q))
}

// seconds is "1.25 s", or "> 600 s" for a lower bound.
func seconds(d time.Duration, atLeast bool) string {
	precision := 3
	switch {
	case d >= 100*time.Second:
		precision = 0
	case d >= 10*time.Second:
		precision = 1
	}
	text := strconv.FormatFloat(d.Seconds(), 'f', precision, 64)
	if strings.Contains(text, ".") {
		text = strings.TrimSuffix(strings.TrimRight(text, "0"), ".")
	}
	if atLeast {
		return "> " + text + " s"
	}
	return text + " s"
}

func misses(s Summary) string { return fmt.Sprintf("%d", s.Misses) }

// rate is bytes per second without digits that mean nothing.
func rate(v float64) string {
	if v == 0 {
		return none
	}
	return strconv.FormatFloat(v, 'f', 0, 64)
}

// pick returns the figures of one kind.
func pick(figures []Figure, s Scenario, system System, n int) []Figure {
	return slices.DeleteFunc(slices.Clone(figures), func(f Figure) bool {
		return f.Scenario != s || f.System != system || f.N != n
	})
}

// sizes returns the numbers of gateways at which a scenario was measured, in order.
func sizes(figures []Figure, s Scenario) []int {
	var out []int
	for _, f := range figures {
		if f.Scenario == s {
			out = append(out, f.N)
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// Commands reads the output of the benchmarks that use package benchtest, and writes the table of make bench-commands.
//
// The name of each benchmark has the form BenchmarkX/SIZE/OPERATION, and a size is a list such as gateways=100,rules=10.
package main

import (
	"bufio"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/lab/generated"
)

const target = "make bench-commands"

func main() {
	document := flag.String("out", "", "`file` whose generated part is replaced; empty: none")
	flag.Parse()
	err := run(os.Stdin, os.Stdout, *document)
	cli.Print(os.Stderr, err)
	os.Exit(cli.ExitCode(err))
}

func run(in io.Reader, out io.Writer, document string) error {
	rows, err := parse(in)
	if err != nil {
		return err
	}
	text := "Machine: " + generated.Machine() + ".\n\n" + table(rows)
	fmt.Fprint(out, text)
	if document == "" {
		return nil
	}
	return generated.Write(document, target, text)
}

// row is one operation, with a sample for each size in ascending order.
type row struct {
	operation string
	samples   []sample
}

type sample struct {
	input     float64 // the product of the numbers of the size
	ms, cpuMS float64
	megabytes float64
}

var (
	resultLine = regexp.MustCompile(`^Benchmark\w+/([^/]+)/(\S+?)(?:-\d+)?\s+\d+\s+(.*)$`)
	number     = regexp.MustCompile(`\d+`)
)

func parse(in io.Reader) (rows []row, _ error) {
	lines := bufio.NewScanner(in)
	for lines.Scan() {
		if strings.HasPrefix(lines.Text(), "FAIL") {
			return nil, errors.New("a benchmark has failed")
		}
		match := resultLine.FindStringSubmatch(lines.Text())
		if match == nil {
			continue
		}
		s, err := parseSample(match[1], match[3])
		if err != nil {
			return nil, fmt.Errorf("%q: %w", lines.Text(), err)
		}
		operation := strings.ReplaceAll(match[2], "_", " ")
		i := slices.IndexFunc(rows, func(r row) bool { return r.operation == operation })
		if i < 0 {
			i, rows = len(rows), append(rows, row{operation: operation})
		}
		rows[i].samples = append(rows[i].samples, s)
	}
	if len(rows) == 0 {
		return nil, errors.Join(errors.New("the input has no benchmark"), lines.Err())
	}
	return rows, lines.Err()
}

func parseSample(size, metrics string) (sample, error) {
	s := sample{input: 1}
	for _, digits := range number.FindAllString(size, -1) {
		n, _ := strconv.ParseFloat(digits, 64) // digits are a number
		s.input *= n
	}
	var ns, bytes, cpuNS float64
	_, err := fmt.Sscanf(metrics, "%f ns/op %f allocated-B/op %f cpu-ns/op", &ns, &bytes, &cpuNS)
	s.ms, s.cpuMS, s.megabytes = ns/1e6, cpuNS/1e6, bytes/1e6
	return s, err
}

// noiseMS is the least CPU time from which growth is counted. The gateways' own work in the background can add as much.
const noiseMS = 1

// growth returns by which factors CPU time and input grow, in that step between two sizes in which their ratio is worst.
func (r row) growth() (cpu, input float64) {
	cpu, input = 0, 1
	for i := 1; i < len(r.samples); i++ {
		before, after := r.samples[i-1], r.samples[i]
		stepCPU, stepInput := max(after.cpuMS, noiseMS)/max(before.cpuMS, noiseMS), after.input/before.input
		if stepCPU/stepInput > cpu/input {
			cpu, input = stepCPU, stepInput
		}
	}
	return cpu, input
}

// table ends with a verdict for each operation that grows faster than its input, which only the terminal shows.
func table(rows []row) string {
	var text, verdicts strings.Builder
	text.WriteString("| operation | CPU ms, by size | growth / that of the input | largest size: ms | MB |\n|---|---:|---:|---:|---:|\n")
	for _, r := range rows {
		var times []string
		for _, s := range r.samples {
			times = append(times, rounded(s.cpuMS))
		}
		cpu, input := r.growth()
		last := r.samples[len(r.samples)-1]
		fmt.Fprintf(&text, "| `%s` | %s | %s / %.0f | %s | %s |\n",
			r.operation, strings.Join(times, "; "), rounded(cpu), input, rounded(last.ms), rounded(last.megabytes))
		if cpu > input {
			fmt.Fprintf(&verdicts, "Goal missed: %s grows faster than its input.\n", r.operation)
		}
	}
	return text.String() + "\n" + verdicts.String()
}

func rounded(value float64) string {
	if value < 10 {
		return fmt.Sprintf("%.1f", value)
	}
	return fmt.Sprintf("%.0f", value)
}

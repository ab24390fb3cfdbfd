package results

import (
	"archive/tar"
	"bytes"
	"cmp"
	_ "embed" // for the template
	"fmt"
	"html"
	"html/template"
	"io"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/testbed/plugin/disturbance"
	"github.com/planetmesh/planetmesh/testbed/plugin/figure"
	"github.com/planetmesh/planetmesh/testbed/plugin/rtt"
	"github.com/planetmesh/planetmesh/testbed/project"
)

// ReportFile is the name of the report in a Directory.
const ReportFile = "report.html"

//go:embed report.html
var pageText string

// Limits of report.html, which its text repeats. The CSV files have all results.
const maxDrawnMetrics, maxRows = 12, 200

// section is a heading of report.html, with a table and figures.
type section struct {
	Title, Text string
	Rows        [][]string               // the first row has the names of the columns
	Figures     map[string]template.HTML // SVG by name
}

// short formats a number with five digits for a table, and nil as a dash.
func short(v *float64) string { return cmp.Or(optional(v, 5), "-") }

// marked returns the mean over the runs, with an asterisk if a disturbance may have changed it.
func (s Summary) marked() string {
	if s.Disturbed {
		return short(&s.Mean) + "*"
	}
	return short(&s.Mean)
}

// Rows returns a table for people, with a row for each metric and combination. The columns RUNS to MARGIN describe the
// statistic Mean, and each statistic in columns adds a further column.
// summaries must have the order of Summarise, in which the other statistics of a metric and combination follow the Mean.
func Rows(summaries []Summary, columns ...Statistic) [][]string {
	rows := [][]string{{"METRIC", "PARAMETERS", "RUNS", "MEAN", "MIN", "MAX", "MARGIN"}}
	for _, c := range columns {
		// The largest sample is called P100, because MAX is the largest mean of a run.
		rows[0] = append(rows[0], strings.ToUpper(strings.Replace(string(c), "max", "p100", 1)))
	}
	var last []string // the first two cells of the last row
	for _, s := range summaries {
		// A Mean begins a new row. So does a new metric or combination without a Mean: runs without samples can have a rate of 0.
		subject := []string{s.Metric, cmp.Or(s.Parameters.String(), "-")}
		if s.Statistic == Mean || !slices.Equal(subject, last) {
			last = subject
			rows = append(rows, slices.Concat(subject, slices.Repeat([]string{"-"}, len(rows[0])-len(subject))))
		}
		row := rows[len(rows)-1]
		if s.Statistic == Mean {
			copy(row[len(subject):], []string{fmt.Sprint(s.Runs), s.marked(), short(&s.Min), short(&s.Max), short(s.Margin)})
		} else if i := slices.Index(columns, s.Statistic); i >= 0 && !s.repeatsMean {
			cell := &row[len(row)-len(columns)+i]
			*cell = s.marked()
			if s.Margin != nil {
				*cell += fmt.Sprintf("±%.3g", *s.Margin)
			}
		}
	}
	return rows
}

// Rows returns a table of the comparison for people.
func (c *Comparison) Rows() [][]string {
	rows := [][]string{{"METRIC", "PARAMETERS", "ARCHIVE", "REPLAY", "DEVIATION", "MARGIN", "VERDICT"}}
	for _, d := range c.All() {
		rows = append(rows, []string{strings.TrimSuffix(d.Metric+" "+string(d.Statistic), " mean"), cmp.Or(d.Parameters.String(), "-"),
			short(d.archived()), short(d.Replay), fmt.Sprintf("%.1f %%", d.DeviationPercent), short(d.Margin), string(d.Verdict)})
	}
	return rows
}

// writePage writes report.html and its figures, and returns the names of the SVG files. tables are the CSV files.
func (r *report) writePage(tables []string) (names []string, err error) {
	chosen, err := r.writeFigure("plot", r.chart(r.chosenMetric()))
	names = []string{"plot.svg"}
	var sections []section
	// add writes the figures of a section, and appends the section unless it is empty. The first error stays in err.
	add := func(title, text string, rows [][]string, figures map[string]figure.Figure) {
		if len(rows) > maxRows+1 { // the first row is the header
			text = fmt.Sprintf("%s These are the first %d of %d rows.", text, maxRows, len(rows)-1)
			rows = rows[:maxRows+1]
		}
		s := section{Title: title, Text: text, Rows: rows, Figures: map[string]template.HTML{}}
		for _, name := range slices.Sorted(maps.Keys(figures)) {
			svg, drawErr := r.writeFigure("figures/"+name, figures[name])
			s.Figures[name] = svg
			names = append(names, "figures/"+name+".svg")
			err = cmp.Or(err, drawErr)
		}
		if len(text)+len(rows)+len(figures) > 0 {
			sections = append(sections, s)
		}
	}
	if r.original != nil {
		add("Comparison", "A row is equivalent if its difference ± MARGIN (90 %, Welch's t) is within the tolerance, "+
			"which is the test by two one-sided tests. It is different if its interval is wholly beyond the tolerance, "+
			"at a level of 95 % for all rows together.", r.comparison.Rows(), nil)
	}
	add("Results", fmt.Sprintf("Each statistic is computed over the samples of one run, after a warm-up of %v. The table has its mean over the runs, "+
		"± the margin of the 95 %% confidence interval (Student's t). MIN, MAX and MARGIN belong to MEAN. RATE is samples per second. %s.", r.warmUp, ChangedLegend),
		Rows(Summarise(r.Records, Statistics...), P50, P95, P99, Max, Count, Rate), nil)
	if rows := effectRows(effects(r.experiment.Parameters, r.Records)); len(rows) > 1 {
		add("Effects", "Each row compares a mean with that for the previous value of one parameter. "+
			"The interval (Welch's t) needs two runs on each side. "+
			"Its level holds for each row alone, so of twenty rows without an effect, one is significant by chance.", rows, nil)
	}
	for i, metric := range metricNames(r.Records) {
		if i < maxDrawnMetrics || metric == r.experiment.Plot.Y {
			add(metric, "", nil, r.figures(metric))
		}
	}
	add("Method", r.emulation()+" "+r.method(), nil, nil)
	add("Verdicts", r.tally(), r.verdictRows(), nil)
	if rows := disturbanceRows(r.All()); len(rows) > 1 {
		add("Disturbance", fmt.Sprintf("A second is disturbed if a pod stood still, programs waited for a CPU, packets were late, "+
			"or probes were far from their target. The time series shade those seconds. "+
			"The criterion disturbance has two separate limits: a run is invalid if DISTURBANCE exceeds %.0f %%, or if LATE PACKETS exceeds both %d %% and %d packets.",
			100*disturbance.Limit, disturbance.LatePercent, disturbance.AllowedLate), rows, nil)
	}
	if rows, f := network(r.Records); len(rows) > 1 {
		add("Network", "Each pair of pods gives one median RTT for each setting of its link. The figure has all runs. "+
			"The table has all pairs outside the tolerance, and then the first run of each combination.", rows, map[string]figure.Figure{"network": f})
	}
	if err != nil {
		return nil, err
	}
	files := slices.Concat(slices.Sorted(slices.Values(tables)), []string{"samples.csv"}, slices.Sorted(maps.Keys(r.experiment.Files)))
	if len(r.Records) > 0 {
		files = append(files, archiveFile(r.experiment))
	}
	return append(names, ReportFile), r.replace(ReportFile, func(w io.Writer) error {
		return template.Must(template.New("").Parse(pageText)).Execute(w, struct {
			Name                      string
			Runs                      []Record
			Cautions                  []string
			Sections                  []section
			Chosen                    template.HTML
			Result, Validity, Network string
			Comparison                *Comparison
			Files                     []string
		}{r.experiment.Name, r.All(), r.Cautions(), sections, chosen, r.result(), r.tally(), r.emulation(), r.comparison, files})
	})
}

// fileLink matches the links of report.html to files.
var fileLink = regexp.MustCompile(`<a href="([^"]*)" download>[^<]*</a>`)

// withLinksTo returns an edit of report.html that keeps only the links to the given files, and then applies next.
func withLinksTo(names []string, next project.Edit) project.Edit {
	return func(h *tar.Header, content io.Reader) (io.Reader, error) {
		page, err := io.ReadAll(content)
		if err != nil {
			return nil, err
		}
		page = fileLink.ReplaceAllFunc(page, func(link []byte) []byte {
			name, _ := url.PathUnescape(html.UnescapeString(string(fileLink.FindSubmatch(link)[1]))) // the template has escaped it
			if !slices.Contains(names, name) {
				return nil
			}
			return link
		})
		h.Size = int64(len(page))
		return next(h, bytes.NewReader(page))
	}
}

// tally returns a sentence with the numbers of valid runs and of runs that count.
func (r *report) tally() string {
	valid := countRuns(r.All(), func(run Record) bool { return run.Verdict == Valid })
	tally := fmt.Sprintf("%d of %d runs are valid", valid, len(r.All()))
	if waived := countRuns(r.Records, Record.waived); waived > 0 {
		tally += fmt.Sprintf(", %d of them only by a waiver", waived)
	}
	return fmt.Sprintf("%s, and %d count towards the results.", tally, len(r.Records))
}

// verdictRows returns a table with a row for each warning, and for each run without warnings. The rejected runs come first.
func (r *report) verdictRows() [][]string {
	rows := [][]string{{"RUN", "PARAMETERS", "VERDICT", "COUNTS", "CRITERION", "WARNING"}}
	for _, run := range slices.Concat(r.Rejected, r.Records) {
		counts := "no"
		if run.Attempt == 0 {
			counts = "yes"
		}
		row := []string{run.Name(), run.Parameters.String(), string(run.Verdict), counts}
		for _, w := range run.Warnings {
			rows = append(rows, append(row, string(w.Criterion), w.Message))
			row = make([]string, len(row)) // only the first row of a run names the run
		}
		if len(run.Warnings) == 0 {
			rows = append(rows, append(row, "", ""))
		}
	}
	return rows
}

// writeFigure writes NAME.svg and NAME.pdf, and returns the SVG as an element of a page.
func (r *report) writeFigure(name string, f figure.Figure) (template.HTML, error) {
	svg, pdf, err := f.Render()
	if err != nil {
		return "", fmt.Errorf("draw %s: %w", name, err)
	}
	_, element, _ := bytes.Cut(svg, []byte("-->")) // removes the XML declaration and the comment after it
	return template.HTML(element), cmp.Or(r.root.MkdirAll("figures", 0o755), r.write(name+".svg", svg), r.write(name+".pdf", pdf))
}

// network returns a table and a scatter plot that compare the measured RTTs between pairs of pods with their targets.
// The table lists all pairs outside the tolerance first. It takes the other pairs only from each combination's first run.
func network(records []Record) ([][]string, figure.Figure) {
	var outsideRows, otherRows [][]string
	inside := figure.Line{Name: "within tolerance", Scatter: true}
	outside := figure.Line{Name: "outside tolerance", Colour: 1, Scatter: true}
	drawn := map[[2]int]bool{} // the figure has at most one point in each square of 0.5 ms
	highestTarget := 0.0
	for _, r := range records {
		for _, p := range r.Network {
			line := &inside
			if p.Verdict == rtt.Outside {
				line = &outside
				outsideRows = append(outsideRows, pairRow(r, p))
			} else if r.Repetition == 1 {
				otherRows = append(otherRows, pairRow(r, p))
			}
			square := [2]int{int(2 * p.TargetMs), int(2 * p.RTTMs)}
			hasPoint := p.Verdict != rtt.None && !p.Partitioned && p.RTTMs > 0
			if hasPoint && !drawn[square] {
				drawn[square] = true
				highestTarget = max(highestTarget, p.TargetMs)
				line.Add(p.TargetMs, p.RTTMs)
			}
		}
	}
	diagonal := figure.Line{Name: "target", Colour: 4, Dashed: true}
	diagonal.Add(0, 0)
	diagonal.Add(highestTarget, highestTarget)
	header := [][]string{{"RUN", "PODS", "SITES", "FROM", "TARGET", "RTT", "LOST", "VERDICT"}}
	return slices.Concat(header, outsideRows, otherRows), figure.Figure{
		Title: "Measured and target RTT", X: figure.Axis{Label: "Target RTT (ms)"}, Y: figure.Axis{Label: "Median RTT (ms)"},
		Lines: []figure.Line{diagonal, inside, outside},
	}
}

// pairRow returns the row of a pair of pods in the table of network.
func pairRow(r Record, p rtt.Pair) []string {
	target, measured := p.Describe()
	return []string{r.Name(), p.From + ", " + p.To, p.FromLocation + ", " + p.ToLocation,
		fmt.Sprint(p.AtSeconds, " s"), target, measured, fmt.Sprint(p.Lost, "/", p.Sent), string(p.Verdict)}
}

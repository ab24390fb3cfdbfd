package results

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"io"
	"path"
	"slices"
	"strconv"

	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// report is the state of one call of WriteReports.
type report struct {
	*Directory
	experiment *manifest.Experiment
	original   *Archive                      // the archive with which the runs are compared, or nil
	comparison *Comparison                   // with original
	profiles   map[string]map[string]profile // by run and metric
}

// WriteReports analyses all runs again, and writes the CSV files, the figures and report.html. It returns the names of
// the files that belong into the archive. original is nil, or an archive with which the runs are compared within a tolerance.
func (d *Directory) WriteReports(e *manifest.Experiment, original *Archive, tolerance float64) ([]string, error) {
	r := &report{Directory: d, experiment: e, original: original, profiles: map[string]map[string]profile{}}
	if err := d.replace("samples.csv", r.writeSamples); err != nil {
		return nil, err
	}
	warnOfMissingMetrics(d.Records)
	if d.rules.WholeRunRates {
		addZeroRates(d.Records)
	}
	if err := d.updateRecordFiles(); err != nil {
		return nil, err
	}
	if original != nil {
		r.comparison = original.Compare(d.Records, tolerance)
	}
	var names []string
	for _, t := range slices.Concat(detailTables(e, d.Records), r.summaryTables(), verdictTables(e, d.All()),
		[]*table{runsTable(e, d.Records), effectsTable(e, d.Records)}) {
		if err := d.write(t.file, t.take()); err != nil {
			return nil, err
		}
		names = append(names, t.file)
	}
	drawn, err := r.writePage(names)
	return append(names, drawn...), err
}

// updateRecordFiles rewrites the run.json of each run that counts, if the new analysis has changed the record.
// That happens if the warm-up has changed, or if an older release has written the file. An unreadable file stays as it is.
func (d *Directory) updateRecordFiles() error {
	for _, run := range d.Records {
		name := path.Join(runsDir, run.Name(), recordFile)
		var stored json.RawMessage
		text, err := json.MarshalIndent(run, "", "  ")
		if err != nil || d.readJSON(name, &stored) != nil || bytes.Equal(text, stored) {
			continue
		}
		if err := d.writeJSON(name, run); err != nil {
			return err
		}
	}
	return nil
}

// writeSamples analyses one run at a time, keeps the run's profiles, and writes a row of samples.csv for each sample.
// There may be millions of samples, so writeSamples formats most cells itself. The leading cells, which may need quotes,
// are the same in all rows of a pod. They go through the CSV writer once for each pod.
func (r *report) writeSamples(out io.Writer) (err error) {
	w := bufio.NewWriterSize(out, 1<<16)
	t := newTable("", r.experiment, "run", "pod", "location", "metric", "at_seconds", "value", "warm_up")
	_, _ = w.Write(t.take()) // Flush reports the errors of all writes
	for i := 0; i < len(r.Records) && err == nil; i++ {
		run := &r.Records[i]
		measured := r.window(run)
		var last *Pod
		var prefix []byte // the cells before the metric, for the pod last
		var row []byte
		r.profiles[run.Name()], err = r.analyse(path.Join(runsDir, run.Name()), run, func(p *Pod, s sample) {
			if p != last {
				t.add(run.Parameters, strconv.Itoa(run.Repetition), p.Name, p.Location, "") // the empty cell gives the trailing comma
				last = p
				prefix = bytes.TrimSuffix(t.take(), []byte("\n"))
			}
			row = append(row[:0], prefix...)
			row = append(row, s.metric...)
			row = append(row, ',')
			if s.timed {
				row = strconv.AppendFloat(row, s.at, 'f', -1, 64)
			}
			row = strconv.AppendFloat(append(row, ','), s.value, 'g', -1, 64)
			row = append(strconv.AppendBool(append(row, ','), measured.inWarmUp(s)), '\n')
			_, _ = w.Write(row)
		})
	}
	return cmp.Or(err, w.Flush())
}

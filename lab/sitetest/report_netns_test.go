//go:build site

package sitetest

import (
	"bytes"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
)

const sweep = `apiVersion: planetmesh.io/v1alpha4
kind: Experiment
metadata: {name: sweep}
spec: {parameters: {clients: [1, 4, 16]}, plot: {y: requests}}
---
{apiVersion: planetmesh.io/v1alpha1, kind: Planet, metadata: {name: sweep}, spec: {stretch: 2,
  sites: [{name: a, latitude: 50, longitude: 8}, {name: b, latitude: 40, longitude: -74}]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: app}, spec: {containers: [{name: app, image: app, args: ["$(params.clients)"]}]}}
`

// writeReport writes the results of three runs for each number of clients, with one sample in each run.
func writeReport(t *testing.T, dir string) {
	t.Helper()
	e, err := manifest.Parse("sweep.yaml", []byte(sweep), nil)
	must(t, err)
	d, err := results.Open(dir)
	must(t, err)
	defer d.Close()
	must(t, d.Begin(e, results.State{}, false))
	for i := range 9 {
		combination, repetition := i/3, i%3
		files, err := d.Start()
		must(t, err)
		sample := fmt.Sprintf("requests,%d\n", (77+3*repetition)<<(2*combination))
		must(t, files.Create("pods/app/outputs/metrics.csv", strings.NewReader(sample)))
		must(t, d.Finish(&results.Record{
			Combination: combination + 1, Repetition: repetition + 1, Parameters: e.Combinations()[combination], Started: time.Now(),
			Metrics: map[string]float64{results.Seconds: 1, results.ReadySeconds: 1}, Pods: []results.Pod{{Name: "app"}},
		}))
	}
	_, err = d.WriteReports(e, nil, 0)
	must(t, err)
}

func TestReportLeadsWithTheResultAndLinksItsFiles(t *testing.T) {
	dir, downloads := t.TempDir(), t.TempDir()
	writeReport(t, dir)
	tab := open(t, http.FileServer(http.Dir(dir)), "http://"+address+"/"+results.ReportFile)
	tab.AwaitText(".result", "requests ranges from 80 ± 7.45 with clients=1 to 1280 ± 119 with clients=16")
	tab.AwaitText("#validity", "9 of 9 runs are valid")
	tab.AwaitText("#network", "The network is emulated.*great-circle")
	tab.Await("$('header svg').textContent.includes('95 % CI of requests') && $('header').getBoundingClientRect().bottom < innerHeight")
	tab.Await("!document.body.innerText.includes('80±')") // a percentile of one sample
	if shots := os.Getenv("SCREENSHOTS"); shots != "" {
		must(t, os.WriteFile(filepath.Join(shots, "report.png"), tab.Screenshot(), 0o644))
	}
	for _, pattern := range []string{"*.csv", "plot.*", "figures/*"} {
		names, err := filepath.Glob(filepath.Join(dir, pattern))
		must(t, err)
		for _, name := range names {
			tab.Await(fmt.Sprintf(`$('a[href="%s"]') !== null`, strings.TrimPrefix(name, dir+"/")))
		}
	}
	tab.DownloadTo(downloads)
	for _, name := range []string{"plot.pdf", "statistics.csv"} {
		tab.TabTo(fmt.Sprintf("a[href=%q]", name))
		tab.Press("Enter")
		want, err := os.ReadFile(filepath.Join(dir, name))
		must(t, err)
		testwait.True(t, name+" has been downloaded", func() bool {
			got, _ := os.ReadFile(filepath.Join(downloads, name)) // the file appears when it is complete
			return bytes.Equal(got, want)
		})
	}
}

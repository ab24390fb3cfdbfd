//go:build crowd && linux

package overlay

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
)

// BenchmarkMonitoring measures meshd's metrics and status page with 1,000 peers, each of which answers with a full
// row of the matrix. The page's CPU time is the difference between a minute with an open page and a minute without.
func BenchmarkMonitoring(b *testing.B) {
	c, daemon := newCrowd(b, "--metrics", "9946")
	var row peerapi.Response
	for _, p := range c.status().Peers {
		row.Cells = append(row.Cells, peerapi.Cell{Gateway: p.ID, State: string(CellUp), RTT: 123456789, Loss: new(0.012)})
	}
	answer, err := json.Marshal(row)
	c.must(err)
	c.row.Store(&answer)
	client := &http.Client{Transport: &http.Transport{DialContext: c.gateway.Dial}} // asks for gzip, as Prometheus does
	defer client.CloseIdleConnections()
	get := func(path string) []byte {
		resp, err := client.Get("http://127.0.0.1:9946" + path)
		c.must(err)
		defer resp.Body.Close()
		body, err := io.ReadAll(resp.Body)
		c.must(err)
		return body
	}

	<-time.After(crowdCalm)
	idle := c.cpuShare(daemon, func() { <-time.After(crowdWindow) })
	var view struct {
		RefreshMillis int64
		Matrix        []struct{ States string }
	}
	poll := func() { // as page.js
		c.must(json.Unmarshal(get("/view.json"), &view))
		<-time.After(time.Duration(view.RefreshMillis) * time.Millisecond)
	}
	page := c.cpuShare(daemon, func() {
		for start := time.Now(); time.Since(start) < crowdWindow; {
			poll()
		}
	})
	rows := 0
	for _, r := range view.Matrix {
		if strings.Contains(r.States, "u") {
			rows++
		}
	}

	var scrapes []float64
	for range 21 {
		<-time.After(200 * time.Millisecond)
		start := time.Now()
		text := get("/metrics")
		scrapes = append(scrapes, time.Since(start).Seconds()*1000)
		if n := bytes.Count(text, []byte("\nmeshd_peer_rtt_seconds{")); n != crowdSize {
			b.Errorf("the RTT of %d peers was scraped, want %d", n, crowdSize)
		}
	}
	if slices.Sort(scrapes); rows < 20 {
		b.Errorf("the page has %d rows of the matrix, want at least 20", rows)
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(scrapes[len(scrapes)/2], "ms/scrape-median")
	b.ReportMetric(scrapes[len(scrapes)-1], "ms/scrape-max")
	b.ReportMetric(idle, "%-of-a-core-idle")
	b.ReportMetric(page-idle, "%-of-a-core-for-the-page")
	b.ReportMetric(float64(rows), "rows")
	b.ReportMetric(c.resident(daemon), "MiB-resident")
}

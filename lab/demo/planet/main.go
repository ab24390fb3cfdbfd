// Planet moves three sites of the laboratory to Kyoto, Zurich and São Paulo by one command,
// records that network, and replays it in a second one.
//
// It needs root, or an ordinary user where user namespaces are allowed. This is make demo-planet.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/planet"
)

const (
	cities = "examples/planets/three-cities.json"
	rounds = 15 // of pings, for a median
)

func main() { meshlab.Main("demo-planet", run) }

type demo struct {
	out           io.Writer
	planet        *planet.Planet // as written by hand, later as recorded
	first, second *netlab.Matrix
}

func run(ctx context.Context, meshd string, out io.Writer) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	d := demo{out: out}
	if d.planet, err = planet.Load(cities); err != nil {
		return err
	}
	fmt.Fprintf(out, "Three sites, each a LAN with one host and a gateway whose meshd.yaml says: %s\n%s", meshlab.ImpairAllow, d.planet.Text())
	var leftovers []string
	sites := meshlab.ImpairableSites(d.planet.Names())
	for _, act := range []func(context.Context, *meshlab.Internet) error{d.record, d.replay} {
		left, err := meshlab.Visit(ctx, meshd, sites, func(w *meshlab.Internet) error { return act(ctx, w) })
		if err != nil {
			return err
		}
		leftovers = append(leftovers, left...)
	}
	var largest time.Duration
	for from, row := range d.first.RTT {
		for to, rtt := range row {
			largest = max(largest, (rtt - d.second.RTT[from][to]).Abs())
		}
	}
	return harness.Conclude(out, fmt.Sprintf("demo-planet: pairs %d/%d, largest RTT difference %.2f ms,",
		d.second.Reached(), d.second.Total(), float64(largest)/1e6), leftovers)
}

func (d *demo) record(ctx context.Context, w *meshlab.Internet) (err error) {
	if _, err := d.measure(ctx, w, "Before"); err != nil {
		return err
	}
	err = errors.Join(w.First().WriteFile("three-cities.json", d.planet.Text(), 0o644),
		w.Show(ctx, d.out, w.First().Name(), "impair", "set", "--file", "three-cities.json"))
	if err != nil {
		return err
	}
	if d.first, err = d.measure(ctx, w, "After"); err != nil {
		return err
	}
	meshlab.Section(d.out, "%s$ meshd record --for 20s --every 100ms %s", w.First().Name(), meshlab.PlanetFile)
	if d.planet, err = w.Record(ctx, 20*time.Second, 100*time.Millisecond); err == nil {
		_, err = d.out.Write(d.planet.Text())
	}
	return err
}

func (d *demo) replay(ctx context.Context, w *meshlab.Internet) error {
	meshlab.Section(d.out, "In a second world: %s$ meshd impair replay %s", w.First().Name(), meshlab.PlanetFile)
	replay, err := w.Replay(ctx, d.planet)
	if err != nil {
		return err
	}
	fmt.Fprint(d.out, replay.Log())
	d.second, err = d.measure(ctx, w, "Replayed")
	return errors.Join(err, replay.Stop(ctx))
}

// measure prints the RTTs between hosts, and the time of a download.
func (d *demo) measure(ctx context.Context, w *meshlab.Internet, when string) (*netlab.Matrix, error) {
	meshlab.Section(d.out, "%s: every host pings every other host (ms, medians of %d)", when, rounds)
	m, err := w.Medians(ctx, rounds)
	if err != nil {
		return nil, err
	}
	if fmt.Fprint(d.out, m); m.Reached() < m.Total() {
		return nil, fmt.Errorf("no answer: %v", m.Missing())
	}
	began := time.Now()
	n, err := fetch(ctx, w.World().Host("kyoto"), w.World().Host("sao-paulo"))
	fmt.Fprintf(d.out, "kyoto fetches %d bytes from sao-paulo by HTTP: %.2f s\n", n, time.Since(began).Seconds())
	return m, err
}

func fetch(ctx context.Context, client, server *netlab.Host) (int64, error) {
	l, err := server.Listen(ctx, "tcp", net.JoinHostPort(server.Addr().String(), "0"))
	if err != nil {
		return 0, err
	}
	defer l.Close()
	go func() { // ends with the listener; the client sees what goes wrong
		_ = http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(make([]byte, 1_000_000)) }))
	}()
	browser := http.Client{Timeout: time.Minute, Transport: &http.Transport{DialContext: client.Dial, DisableKeepAlives: true}}
	answer, err := browser.Get("http://" + l.Addr().String())
	if err != nil {
		return 0, err
	}
	defer answer.Body.Close()
	return io.Copy(io.Discard, answer.Body)
}

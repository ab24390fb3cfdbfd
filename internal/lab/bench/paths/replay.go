package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"path/filepath"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/generated"
	"github.com/planetmesh/planetmesh/internal/lab/meshlab"
	"github.com/planetmesh/planetmesh/internal/lab/netlab"
	"github.com/planetmesh/planetmesh/planet"
)

// hidden are the links of the world that is recorded.
var hidden = planet.Planet{
	Sites: []planet.Site{{Name: "a"}, {Name: "b"}, {Name: "c"}},
	Changes: []planet.Change{
		{Pair: planet.Pair{From: "a", To: "b"}, Link: planet.Link{Delay: 15 * time.Millisecond, Jitter: time.Millisecond, Distribution: planet.Normal}},
		{Pair: planet.Pair{From: "a", To: "c"}, Link: planet.Link{Delay: 40 * time.Millisecond, Loss: 0.005}},
		{Pair: planet.Pair{From: "b", To: "c"}, Link: planet.Link{Delay: 70 * time.Millisecond, Jitter: 2 * time.Millisecond, Loss: 0.02}},
	},
}

const (
	recordFor, recordGap = 30 * time.Second, 20 * time.Millisecond
	datagrams            = 1500 // each way
	writes               = 600
)

// felt is what the hosts of a world notice.
type felt struct {
	arrivals [6][]netlab.Arrival // there and back, for each link of hidden
	writes   []time.Duration
}

func (b bench) replay(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	var recorded *planet.Planet
	var first, second felt
	sites := meshlab.ImpairableSites(hidden.Names())
	_, err := meshlab.Visit(ctx, b.meshd, sites, func(w *meshlab.Internet) (err error) {
		if err := w.SetDistances(hidden.At(0)); err != nil {
			return err
		}
		if recorded, err = w.Record(ctx, recordFor, recordGap); err != nil {
			return err
		}
		return first.feel(ctx, w)
	})
	if err != nil {
		return "", err
	}
	fmt.Fprintf(b.out, "%s", recorded.Text())
	recorded.Duration = 0 // its last state stays
	_, err = meshlab.Visit(ctx, b.meshd, sites, func(w *meshlab.Internet) error {
		replay, err := w.Replay(ctx, recorded)
		if err != nil {
			return err
		}
		return errors.Join(second.feel(ctx, w), replay.Stop(ctx))
	})
	if err != nil {
		return "", err
	}
	return first.beside(&second), nil
}

func (f *felt) beside(replayed *felt) string {
	var b, goals strings.Builder
	b.WriteString("| | recorded network | replay |\n|---|---:|---:|\n")
	row := func(what string, allowed float64, of func(*felt) float64) {
		fmt.Fprintf(&b, "| %s | %.2f | %.2f |\n", what, of(f), of(replayed))
		goals.WriteString(goal(math.Abs(of(f)-of(replayed)) <= allowed, "%s, within %.2f", what, allowed))
	}
	for i, c := range hidden.Changes {
		row(c.From+"–"+c.To+", round trip, ms", 1, func(f *felt) float64 { return ms(median(f.arrivals[2*i]) + median(f.arrivals[2*i+1])) })
		// Three samples scatter: that of each world, and the probes and replies of the recording.
		interval := z99 * math.Sqrt(c.Link.Loss*(1-c.Link.Loss)*(2.0/(2*datagrams)+1/float64(4*recordFor/recordGap)))
		row(c.From+"–"+c.To+", loss, %", 100*interval, func(f *felt) float64 {
			return 100 - 100*float64(len(f.arrivals[2*i])+len(f.arrivals[2*i+1]))/(2*datagrams)
		})
	}
	for _, p := range []int{50, 99} {
		of := func(f *felt) float64 { return ms(generated.Percentile(f.writes, p)) }
		row(fmt.Sprintf("write to etcd, p%d, ms", p), of(f)/10, of)
	}
	return b.String() + goals.String()
}

func (f *felt) feel(ctx context.Context, w *meshlab.Internet) error {
	err := each(ctx, len(f.arrivals), *beside, func(ctx context.Context, i int) (err error) {
		ends := [2]string{hidden.Changes[i/2].From, hidden.Changes[i/2].To}
		f.arrivals[i], err = w.World().Send(ctx, netlab.Flow{From: ends[i%2], To: ends[1-i%2], Count: datagrams, Gap: 10 * time.Millisecond, Linger: time.Second})
		return err
	})
	if err := errors.Join(err, startEtcd(ctx, w)); err != nil {
		return err
	}
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DialContext: w.World().Host("a").Dial}}
	defer client.CloseIdleConnections()
	put := func() error {
		answer, err := client.Post("http://127.0.0.1:2379/v3/kv/put", "application/json", strings.NewReader(`{"key":"aw==","value":"dg=="}`))
		if err != nil {
			return err
		}
		defer answer.Body.Close()
		text, err := io.ReadAll(answer.Body)
		if answer.StatusCode != http.StatusOK {
			return fmt.Errorf("etcd: %s", text)
		}
		return err
	}
	for err = meshlab.Await(ctx, put); err == nil && len(f.writes) < writes; {
		began := time.Now()
		err = put()
		f.writes = append(f.writes, time.Since(began))
	}
	return err
}

// startEtcd starts a member at each site; they end with the world. That of a leads, for it is the least patient.
func startEtcd(ctx context.Context, w *meshlab.Internet) error {
	program, err := filepath.Abs(*etcd)
	url := func(name string) string { return fmt.Sprintf("http://%v:2380", w.World().Host(name).Addr()) }
	for name, patience := range map[string]string{"a": "1000", "b": "30000", "c": "30000"} {
		_, failed := w.World().Host(name).Start(ctx, program, "--name", name, "--log-level", "error", "--unsafe-no-fsync",
			"--listen-client-urls", "http://127.0.0.1:2379", "--advertise-client-urls", "http://127.0.0.1:2379",
			"--listen-peer-urls", url(name), "--initial-advertise-peer-urls", url(name), "--election-timeout", patience,
			"--initial-election-tick-advance=false", "--initial-cluster", "a="+url("a")+",b="+url("b")+",c="+url("c"))
		err = errors.Join(err, failed)
	}
	return err
}

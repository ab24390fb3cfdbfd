//go:build integration

package meshlab_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/planet"
)

func TestImpairmentsWithBothDevicesOfTheProcess(t *testing.T) {
	t.Parallel()
	for _, datapath := range []string{"userspace", "wireguard-go"} {
		t.Run(datapath, func(t *testing.T) {
			t.Parallel()
			ctx := within(t, testLimit)
			w := newInternet(ctx, t, meshd, meshlab.ImpairableSites([]string{"a", "b"}, "--datapath", datapath)...)
			w.impairs(ctx)
			w.must(errors.Join(w.Kill("gw-a"), w.Run(ctx, "gw-a")))
			w.arrive(ctx, 10, 0)
		})
	}
}

func TestRecordingIsReplayedWhereItIsAllowed(t *testing.T) {
	t.Parallel()
	ctx, there := within(t, testLimit), planet.Pair{From: "a", To: "b"}
	w := newInternet(ctx, t, meshd, meshlab.ImpairableSites([]string{"a", "b"})...)
	w.must(w.SetDistances(planet.Table{there: {Delay: 80 * time.Millisecond}}))
	p, err := w.Record(ctx, time.Second, 50*time.Millisecond)
	w.must(errors.Join(err, w.SetDistances(nil)))
	if p.At(0)[there].Delay < 40*time.Millisecond {
		t.Fatalf("recorded:\n%s", p.Text())
	}
	p.Duration, p.Changes = 0, append(p.Changes, planet.Change{At: time.Second, Pair: there, Link: planet.Link{Duplicate: 1}})
	replay, err := w.Replay(ctx, p)
	w.must(err)
	w.arrive(ctx, 20, 0)
	w.must(replay.Stop(ctx))

	w.must(errors.Join(w.World().Host("gw-b").WriteFile("meshd.yaml", []byte("impair: {allow: [others]}\n"), 0o644), w.Reload("gw-b")))
	w.must(w.Process("gw-b").WaitLog(ctx, "configuration applied"))
	for args, want := range map[string]string{
		"impair replay planet.json":              "impair: {allow: [acme]}",
		"impair replay planet.json --rename b=c": "has the sites a, c, this mesh has a, b",
		"impair set --to c --delay 1s":           "want a site of this mesh",
		"impair set --to b --loss 0.5":           "such as 0.5%",
		"impair set --to b":                      "nothing to set",
		"record planet.json":                     "--force replaces it",
	} {
		if _, err := w.Meshd(ctx, "gw-a", strings.Fields(args)...); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", args, err, want)
		}
	}
	if out := w.impairAtA(ctx, "show --all"); out != "nothing is impaired\n" {
		t.Errorf("left: %s", out)
	}
}

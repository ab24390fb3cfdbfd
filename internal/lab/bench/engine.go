//go:build linux

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"path/filepath"

	"github.com/planetmesh/planetmesh/internal/lab/netlab"
)

// Names of the variants of the engine suite: whose device stands at site 1 and at
// site 2.
const (
	enginePair  = "library"
	engineMixed = "mixed"
	engineOurs  = "ours"
)

// engines compares package overlay/internal/datapath/wgfast with the device of wireguard-go,
// both over our sockets.
var engines = suite{
	name: "engine", target: "make bench-engine", small: true,
	groups: []group{{
		order: []string{enginePair, engineMixed, engineOurs}, baseline: enginePair,
		goals: map[string]float64{engineMixed: 1, engineOurs: 1.7}, split: true,
	}},
	variants: map[string]variant{
		enginePair:  {open: plain(engine{}.up), processes: 2},
		engineMixed: {open: plain(engine{ours: 1}.up), processes: 2},
		engineOurs:  {open: plain(engine{ours: 2}.up), processes: 2},
	},
}

// wgbenchPackage is the program that is a gateway with either device.
const wgbenchPackage = "github.com/planetmesh/planetmesh/overlay/internal/diagnosis/wgbench"

// engine is a way to connect the sites: the first so many sides are ours.
type engine struct{ ours int }

func (e engine) up(ctx context.Context, w *netlab.World, p programs) ([]*netlab.Process, error) {
	var processes []*netlab.Process
	for i, s := range sides() {
		settings := map[string]any{
			"Interface": "wg0", "MTU": innerMTU, "Library": i >= e.ours, "Own": i + 1, "Peer": 2 - i, "Port": 51820,
			"Endpoint": s.far.underlay + ":51820", "Allowed": netip.MustParsePrefix(s.far.lan),
		}
		if p.profiles != "" {
			dir, err := filepath.Abs(p.profiles)
			if err != nil {
				return processes, err
			}
			settings["Profile"] = filepath.Join(dir, fmt.Sprintf("engine-ours=%d-%s.pprof", e.ours, s.host))
		}
		text, err := json.Marshal(settings)
		if err != nil {
			return processes, err
		}
		daemon, err := w.Host(s.host).Start(context.WithoutCancel(ctx), p.wgbench, string(text))
		if err != nil {
			return processes, err
		}
		processes = append(processes, daemon)
		if err := daemon.WaitLog(ctx, "ready"); err != nil {
			return processes, err
		}
		if err := runAll(ctx, w, s.host, "ip link set wg0 up"); err != nil {
			return processes, err
		}
		if err := through(ctx, w, s, "wg0"); err != nil {
			return processes, err
		}
	}
	return processes, nil
}

package main

import (
	"context"
	_ "embed"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"gonum.org/v1/gonum/stat"

	"github.com/planetmesh/planetmesh/planet"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
)

// sample is a row of samples.csv.
type sample struct {
	run               string // the values of the parameters, and the repetition
	pod, site, metric string
	at, value         float64
}

// study runs an example, and returns the runs that count and their samples.
func (l lab) study(ctx context.Context, name string) (runs []results.Record, samples []sample, err error) {
	runs, code, err := l.experiment(ctx, name, io.Discard)
	if err != nil || code != 0 {
		return nil, nil, errors.Join(err, errors.New("no valid run"))
	}
	text, err := os.ReadFile(filepath.Join(l.dir, name+"-results", "samples.csv"))
	if err != nil {
		return nil, nil, err
	}
	rows, err := csv.NewReader(strings.NewReader(string(text))).ReadAll()
	for _, row := range rows[min(1, len(rows)):] {
		first := slices.Index(rows[0], "pod")
		run := strings.Join(row[:first], ",")
		row = row[first:]
		s := sample{run: run, pod: row[0], site: row[1], metric: row[2]}
		s.at, _ = strconv.ParseFloat(row[3], 64) // empty for a sample without a time
		s.value, _ = strconv.ParseFloat(row[4], 64)
		samples = append(samples, s)
	}
	return slices.DeleteFunc(runs, func(r results.Record) bool { return r.Attempt > 0 }), samples, err
}

// compare prints a result beside its prediction, and fails if they differ by more than a percentage.
func (l lab) compare(what string, measured, predicted, percent float64) error {
	deviation := 100 * (measured/predicted - 1)
	fmt.Fprintf(l.out, "%s: measured %.4g s, predicted %.4g s, deviation %+.1f %%\n", what, measured, predicted, deviation)
	if !(math.Abs(deviation) <= percent) {
		return fmt.Errorf("%s deviates by more than %v %%", what, percent)
	}
	return nil
}

func median(values []float64) float64 {
	if len(values) == 0 {
		return math.NaN()
	}
	return slices.Sorted(slices.Values(values))[len(values)/2]
}

// rtts returns the RTTs in seconds from a city to all others but one, in ascending order.
func (l lab) rtts(from, except string) (all []float64, _ error) {
	text, err := os.ReadFile(filepath.Join(l.dir, "cities.json"))
	if err != nil {
		return nil, err
	}
	p, err := planet.Parse("cities.json", text)
	if err != nil {
		return nil, err
	}
	links := p.At(0)
	for _, to := range p.Names() {
		if to != from && to != except {
			all = append(all, (links[planet.Pair{From: from, To: to}].Delay + links[planet.Pair{From: to, To: from}].Delay).Seconds())
		}
	}
	return slices.Sorted(slices.Values(all)), nil
}

// etcd compares the median commit time of each leader with the RTT to its second nearest follower.
func (l lab) etcd(ctx context.Context, name string) error {
	runs, samples, err := l.study(ctx, name)
	if err != nil {
		return err
	}
	if events := runs[0].Events; len(events) != 1 || events[0].Kind != "partition" {
		return fmt.Errorf("want one partition, got %+v", events)
	}
	cut := runs[0].Events[0]
	isolated := runs[0].Pods[slices.IndexFunc(runs[0].Pods, func(p results.Pod) bool { return p.Name == cut.Subject })]
	times := map[bool]map[string][]float64{false: {}, true: {}} // by whether they are after the partition, and by site
	for _, s := range samples {
		if after := s.at > cut.AtSeconds; s.metric == "commit_seconds" && after != (s.pod == isolated.Name) {
			times[after][s.site] = append(times[after][s.site], s.value)
		}
	}
	for _, after := range []bool{false, true} {
		if len(times[after]) != 1 {
			return fmt.Errorf("want one leader before and one after %s was cut off, got %v", cut.Subject, times)
		}
		for leader, values := range times[after] {
			rtts, readErr := l.rtts(leader, isolated.Location)
			if readErr != nil {
				return readErr
			}
			// Each run elects other leaders, so the back ends are compared in units of the RTT.
			l.results["etcd: commit time in RTTs of the quorum"] += median(values) / rtts[1] / 2
			err = errors.Join(err, l.compare("median commit time with the leader in "+leader, median(values), rtts[1], 5))
		}
	}
	return err
}

// election compares the distribution of the election times with that of the model, for each timeout.
func (l lab) election(ctx context.Context, name string) error {
	runs, samples, err := l.study(ctx, name)
	if err != nil {
		return err
	}
	for _, r := range runs {
		times := map[string][]float64{} // by metric, in seconds
		for _, s := range samples {
			if s.run == r.Parameters["timeout_ms"]+",1" {
				times[s.metric] = append(times[s.metric], s.value/1000)
			}
		}
		measured := slices.Sorted(slices.Values(times["time_to_leader_ms"]))
		predicted := slices.Sorted(slices.Values(times["model_ms"]))
		if len(measured) < minElections || len(predicted) == 0 {
			return fmt.Errorf("%v: %d elections and %d samples of the model; want %d", r.Parameters, len(measured), len(predicted), minElections)
		}
		distance := stat.KolmogorovSmirnov(measured, nil, predicted, nil)
		// The critical value of the two-sample Kolmogorov-Smirnov test, for a level of 0.1 %.
		limit := 1.95 * math.Sqrt(1/float64(len(measured))+1/float64(len(predicted)))
		fmt.Fprintf(l.out, "%v: the CDF of %d elections is within %.2f of the model, and the limit is %.2f\n",
			r.Parameters, len(measured), distance, limit)
		if distance > limit {
			err = errors.Join(err, fmt.Errorf("%v: the election times do not have the distribution of the model", r.Parameters))
		}
		err = errors.Join(err, l.compare("median election time with "+r.Parameters.String(), median(measured), median(predicted), 15))
	}
	return err
}

// minElections leaves room for a few kills that come before the previous election has ended.
const minElections = 54

// transfer compares the time of the last client with size × clients ÷ goodput.
func (l lab) transfer(ctx context.Context, name string) error {
	const bits, goodput = 8 * 2e6, 0.962 * 10e6 // of transfer.yaml
	runs, _, err := l.study(ctx, name)
	if err == nil && len(runs) != 2 {
		return fmt.Errorf("want two runs, got %d", len(runs))
	}
	for _, r := range runs {
		l.results["transfer: seconds with "+r.Parameters.String()] = r.Statistics["download_seconds"][results.Max]
		clients, _ := strconv.ParseFloat(r.Parameters["clients"], 64) // otherwise the prediction is 0
		err = errors.Join(err, l.compare(r.Parameters.String(), r.Statistics["download_seconds"][results.Max], bits*clients/goodput, 10))
	}
	return err
}

// gossip checks that every member that ran throughout detected every kill within the bounds of Serf's timers.
func (l lab) gossip(ctx context.Context, name string) error {
	runs, samples, err := l.study(ctx, name)
	if err != nil {
		return err
	}
	rtts, err := l.rtts("sydney", "")
	if err != nil {
		return err
	}
	// memberlist's DefaultLANConfig: each member probes one other every second, so a member is probed about once a second,
	// and fewer than three times in 12 s with a probability of 0.05 %. Three failed probes shorten the suspicion timeout
	// to 4 × log10(members) s. Gossip then takes up to 4 × ⌈log10(members + 1)⌉ rounds of 200 ms and the longest delay.
	members := float64(len(runs[0].Pods))
	suspicion := 4 * math.Log10(members)
	earliest, latest := suspicion-2, 12+1+suspicion+4*math.Ceil(math.Log10(members+1))*(0.2+slices.Max(rtts)/2)
	kills := slices.DeleteFunc(slices.Clone(runs[0].Events), func(e planetapi.Event) bool { return e.Kind != "kill" })
	if len(kills) < 3 {
		return fmt.Errorf("want at least three kills, got %+v", kills)
	}
	// The time until the first probe of a killed member is random, so the back ends are compared from that probe on.
	var confirmations []float64
	for _, kill := range kills {
		suspected := math.Inf(1)
		for _, s := range samples {
			if fmt.Sprint("serf-", s.value) == kill.Subject && s.at > kill.AtSeconds {
				suspected = min(suspected, s.at)
			}
		}
		var delays []float64
		for _, p := range runs[0].Pods {
			if slices.ContainsFunc(kills, func(other planetapi.Event) bool {
				return other.Subject == p.Name && other.AtSeconds < kill.AtSeconds+latest && other.AtSeconds+other.ForSeconds+2 > kill.AtSeconds
			}) {
				continue
			}
			i := slices.IndexFunc(samples, func(s sample) bool {
				return s.metric == "failed_member" && s.pod == p.Name && fmt.Sprint("serf-", s.value) == kill.Subject && s.at > kill.AtSeconds
			})
			if i < 0 {
				return fmt.Errorf("%s never detected the kill of %s at %.1f s", p.Name, kill.Subject, kill.AtSeconds)
			}
			confirmations = append(confirmations, samples[i].at-suspected)
			delays = append(delays, samples[i].at-kill.AtSeconds)
		}
		fmt.Fprintf(l.out, "kill of %s at %.1f s: detected by %d members after %.1f to %.1f s, bounds %.1f to %.1f s\n",
			kill.Subject, kill.AtSeconds, len(delays), slices.Min(delays), slices.Max(delays), earliest, latest)
		if slices.Min(delays) < earliest || slices.Max(delays) > latest {
			err = errors.Join(err, fmt.Errorf("the kill of %s was detected outside the bounds", kill.Subject))
		}
	}
	l.results["gossip: median seconds from the first suspicion to a detection"] = median(confirmations)
	return err
}

//go:embed access.yaml
var accessFile []byte

// access checks that a NAT filters, and that clients share the rates of a bottleneck.
func (l lab) access(ctx context.Context, name string) error {
	const bits = 3 * 8e6 / 0.962 // with headers
	if err := os.WriteFile(filepath.Join(l.dir, name+".yaml"), accessFile, 0o644); err != nil {
		return err
	}
	runs, _, err := l.study(ctx, name)
	if err != nil {
		return err
	}
	if runs[0].Metrics["filtered"] != 1 {
		return errors.New("the server reached a client behind a NAT")
	}
	const downloadSeconds = 8
	secondsPerMB := downloadSeconds * 1e6 / runs[0].Metrics["download_bytes"]
	return errors.Join(
		l.compare("download of 1 MB", secondsPerMB, bits/3e6, 10),
		l.compare("last upload", runs[0].Statistics["upload_seconds"][results.Max], bits/2e6, 10))
}

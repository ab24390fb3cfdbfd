package sidecar

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"
)

// MaxProbed is how many pods of a run probe each other: the first ones of PeersFile.
const MaxProbed = 32

// The most probes in a second: from one pod to one peer, from one pod, and from all pods of a run. The limit of a run keeps
// the probes of many pods from using the CPU time that the workload needs.
const (
	pairProbeRate = 5
	podProbeRate  = 20
	runProbeRate  = 160
)

// roundInterval is the time in which a pod probes each of its peers once. It is the shortest time that respects the three
// limits above. The interval also grows with the age of the run, so that SamplesFile stays below 10 MB in a year.
func roundInterval(peers int, age time.Duration) time.Duration {
	pairLimit := time.Second / pairProbeRate
	podLimit := time.Duration(peers) * time.Second / podProbeRate
	runLimit := time.Duration(peers*(peers+1)) * time.Second / runProbeRate // peers+1 pods each send peers probes
	// byAge is 1% of the age until that reaches 5 s. It then stays at 5 s until 0.1% of the age is more.
	byAge := max(min(age/100, 5*time.Second), age/1000)
	return max(pairLimit, podLimit, runLimit, byAge)
}

// recordPeers probes the other pods until ctx ends, and appends the samples to SamplesFile.
func recordPeers(ctx context.Context) error {
	f, err := os.OpenFile(OutputDir+"/"+SamplesFile, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer f.Close()
	began := time.Now()
	var parsed os.FileInfo // the version of PeersFile that all and self come from
	var all []netip.Addr
	var self int
	nextRound := func() (round, error) {
		// The file has a line for each pod, so each pod parses it only after a change.
		info, err := os.Stat(PeersFile)
		if err == nil {
			unchanged := os.SameFile(info, parsed) && info.ModTime().Equal(parsed.ModTime())
			if !unchanged {
				parsed = info
				all, self, err = readPeers()
			}
		}
		takesPart := self >= 0 && self < MaxProbed
		if err != nil || !takesPart {
			return round{interval: time.Second}, err // a round without addresses only waits
		}
		to := without(all[:min(len(all), MaxProbed)], self)
		return round{to, roundInterval(len(to), time.Since(began))}, nil
	}
	return probe(ctx, Port, nextRound, func(s Sample) error {
		_, err := fmt.Fprintln(f, s)
		return err
	})
}

// readPeers returns the addresses in PeersFile, and the index of this pod's address. That index is -1 if the file lacks the pod.
func readPeers() (all []netip.Addr, self int, err error) {
	text, err := os.ReadFile(PeersFile)
	if err != nil {
		return nil, 0, err
	}
	local, err := net.InterfaceAddrs()
	if err != nil {
		return nil, 0, err
	}
	self = -1
	for line := range strings.Lines(string(text)) {
		_, address, _ := strings.Cut(strings.TrimSpace(line), " ")
		a, err := netip.ParseAddr(address)
		if err != nil {
			return nil, 0, fmt.Errorf("%s:%d: %w", PeersFile, len(all)+1, err)
		}
		for _, l := range local {
			if p, err := netip.ParsePrefix(l.String()); err == nil && p.Addr() == a {
				self = len(all)
			}
		}
		all = append(all, a)
	}
	return all, self, nil
}

// without returns a copy of all without the element at index i.
func without(all []netip.Addr, i int) []netip.Addr { return slices.Concat(all[:i], all[i+1:]) }

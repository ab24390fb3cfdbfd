package etcdtune

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// These are the thresholds of the verdicts. The round-trip times come from the experience of other operators. Up to
// 50 ms, etcd works well across sites. Up to 100 ms, writes are slow but elections are rare. Above that, a write that
// crosses the slow path twice takes longer than clients of the API expect.
const (
	GoodRTT   = 50 * time.Millisecond
	MaxRTT    = 100 * time.Millisecond
	MaxFsync  = 10 * time.Millisecond // 99th percentile; the limit of etcd's own documentation
	MinProbes = 200                   // answered probes for each pair, so that the slowest 1% of the samples are two values
)

// Member is a control plane that will run an etcd member.
type Member struct {
	Host string
	Site string
	// Fsync is the 99th percentile of the time of an fsync on the disk of etcd;
	// 0 means that it was not measured.
	Fsync time.Duration
}

// Pair is the round-trip time between two members, as its median and 99th percentile. The order of A and B does not
// matter. If both directions are given, the worse value counts.
type Pair struct {
	A, B     string
	P50, P99 time.Duration
	Probes   int // the number of latency probes that were answered
}

// Input is the argument of Evaluate.
type Input struct {
	Members []Member
	Pairs   []Pair
	// Heartbeat and Election are etcd's heartbeat interval and election timeout, as the operator has set them. A timer
	// that is 0 is derived from the measurement.
	Heartbeat, Election time.Duration
	// AcceptSlow turns the refusal of slow round trips into a warning.
	AcceptSlow bool
	// Running says that all members run already. Slow round trips then cause a warning instead of a refusal.
	Running bool
}

// Level is the severity of a verdict.
type Level int

// The levels, in order of increasing severity.
const (
	Good Level = iota
	Warn
	Refuse
)

// Verdict is the result of one check.
type Verdict struct {
	Level  Level
	Reason string // one sentence, without a full stop
	Fix    string // what to do about it; empty if Level is Good
}

// Result is the outcome of Evaluate.
type Result struct {
	// Heartbeat and Election are the timers of every member.
	Heartbeat, Election time.Duration
	// Worst is the pair with the largest median; the zero Pair if there is none.
	Worst Pair
	// P99 is the largest 99th percentile of all pairs.
	P99 time.Duration
	// Leader is the member with the smallest sum of median round-trip times to the others, and so the best place for
	// etcd's leader and the best first host. In a tie, the earlier of Input.Members wins. It is empty without members.
	Leader string
	// Verdicts has at least one element, the most severe first.
	Verdicts []Verdict
}

// Evaluate chooses the timers and the leader, and checks whether etcd can run with them. The timers follow from the
// slowest pair of members, unless the operator has set them. Each check returns verdicts only for the problems that it
// finds. If no check finds a problem, the result has a single verdict of the level Good.
func Evaluate(in Input) Result {
	m := measure(in)
	r := Result{Worst: m.worst, P99: m.p99, Leader: m.leader(in.Members)}
	r.Heartbeat, r.Election = Timers(m.worst.P50, m.p99)
	if in.Heartbeat > 0 {
		r.Heartbeat = in.Heartbeat
		// A long heartbeat of the operator also lengthens the derived election timeout, to ten heartbeats.
		r.Election = max(r.Election, min(electionRTTs*in.Heartbeat, MaxElection))
	}
	if in.Election > 0 {
		r.Election = in.Election
	}
	r.Verdicts = slices.Concat(
		checkLayout(in.Members),
		checkMeasurement(in.Members, m),
		checkLatency(m.worst, in),
		checkTimers(r.Heartbeat, r.Election, m),
		checkDisks(in.Members),
	)
	if len(r.Verdicts) == 0 {
		r.Verdicts = []Verdict{{Level: Good, Reason: goodReason(in.Members, m.worst)}}
	}
	slices.SortStableFunc(r.Verdicts, func(a, b Verdict) int { return cmp.Compare(b.Level, a.Level) })
	return r
}

// goodReason returns the reason for the verdict Good, which Evaluate gives if no check objects.
func goodReason(members []Member, worst Pair) string {
	if len(members) < 2 {
		return "etcd has one member, so latency does not matter"
	}
	return fmt.Sprintf("the slowest pair of control planes, %s and %s, has a round trip of %s", worst.A, worst.B, worst.P50)
}

// checkLayout checks the number of members and their sites. It warns of an even number of members, and of each site
// whose loss would leave etcd without a majority. A cluster in a single site gets no warning about its site.
func checkLayout(members []Member) []Verdict {
	var sites []string
	perSite := map[string]int{}
	for _, m := range members {
		perSite[m.Site]++
		if perSite[m.Site] == 1 {
			sites = append(sites, m.Site)
		}
	}
	majority := len(members)/2 + 1
	switch {
	case len(members) == 0:
		return []Verdict{{Refuse, "there is no control plane", "give at least one host the role control-plane"}}
	case len(members) == 1:
		return nil
	}
	var out []Verdict
	if len(members)%2 == 0 {
		out = append(out, Verdict{Warn,
			fmt.Sprintf("%d members tolerate the loss of %d, the same as %d would", len(members), len(members)-majority, len(members)-1),
			"use an odd number of control planes"})
	}
	for _, s := range sites {
		if len(sites) > 1 && len(members)-perSite[s] < majority {
			out = append(out, Verdict{Warn,
				fmt.Sprintf("site %s has %d of %d members: without it etcd has no quorum", s, perSite[s], len(members)),
				"spread the control planes more evenly over the sites"})
		}
	}
	return out
}

// checkMeasurement refuses a measurement that lacks a pair of members, and warns if a pair has too few samples.
func checkMeasurement(members []Member, m measurement) []Verdict {
	var out []Verdict
	if len(m.missing) > 0 {
		out = append(out, Verdict{Refuse,
			"no round trip was measured between " + strings.Join(m.missing, ", "),
			"check these hosts in the matrix of kubeinit check"})
	}
	if len(members) > 1 && len(m.missing) == 0 && m.fewestProbes < MinProbes {
		out = append(out, Verdict{Warn,
			fmt.Sprintf("a pair has only %d answered probes, and %d are needed for a 99th percentile", m.fewestProbes, MinProbes),
			"measure again; if it persists, look for packet loss between the sites"})
	}
	return out
}

// checkLatency compares the median round-trip time of the slowest pair with GoodRTT and MaxRTT.
func checkLatency(worst Pair, in Input) []Verdict {
	text := fmt.Sprintf("the round trip between %s and %s is %s", worst.A, worst.B, worst.P50)
	const oneSite = "put all control planes into one site: workers tolerate high latency better than etcd does"
	switch {
	case worst.P50 <= GoodRTT:
		return nil
	case worst.P50 <= MaxRTT:
		return []Verdict{{Warn, text + ": every API write waits for it", oneSite}}
	case in.Running:
		return []Verdict{{Warn, text + ", which is too high for etcd", oneSite}}
	case in.AcceptSlow:
		return []Verdict{{Warn, text + ", which is too high for etcd; accepted by the inventory", oneSite}}
	}
	return []Verdict{{Refuse, fmt.Sprintf("%s, and etcd should not span more than %s", text, MaxRTT),
		oneSite + "; etcd.acceptSlow overrides this"}}
}

// checkTimers rejects timers with which etcd does not start, and warns of timers that are too short for the
// measured latency.
func checkTimers(heartbeat, election time.Duration, m measurement) []Verdict {
	const fix = "omit etcd.heartbeat and etcd.election to derive them from the measured latency"
	switch {
	case heartbeat%time.Millisecond != 0 || election%time.Millisecond != 0:
		return []Verdict{{Refuse, "etcd accepts whole milliseconds only", fix}}
	case election < minHeartbeats*heartbeat:
		return []Verdict{{Refuse, fmt.Sprintf("etcd needs an election timeout of at least five heartbeats, and %s is less than 5 × %s", election, heartbeat), fix}}
	case election > MaxElection:
		return []Verdict{{Refuse, fmt.Sprintf("etcd accepts no election timeout above %s", MaxElection), fix}}
	case election < electionRTTs*m.p99:
		return []Verdict{{Warn, fmt.Sprintf("an election timeout of %s is less than ten slow round trips of %s: expect spurious elections", election, m.p99), fix}}
	case heartbeat < m.worst.P50:
		return []Verdict{{Warn, fmt.Sprintf("a heartbeat of %s is shorter than the round trip of %s", heartbeat, m.worst.P50), fix}}
	}
	return nil
}

func checkDisks(members []Member) []Verdict {
	var out []Verdict
	for _, m := range members {
		if m.Fsync > MaxFsync {
			out = append(out, Verdict{Warn,
				fmt.Sprintf("an fsync on %s takes %s (99th percentile), but etcd needs %s", m.Host, m.Fsync, MaxFsync),
				"give /var/lib/etcd a faster disk"})
		}
	}
	return out
}

// measurement summarises the round-trip times between the members.
type measurement struct {
	median       map[[2]string]time.Duration // by the names of two hosts, in both orders
	worst        Pair                        // the pair with the largest median
	p99          time.Duration               // the largest 99th percentile
	fewestProbes int                         // the smallest number of answered probes of a pair, at most MinProbes
	missing      []string                    // "A and B" for each pair of members without an answered probe
}

// measure summarises in.Pairs. It ignores hosts that are not members, and merges both directions of a pair into the
// worse values.
func measure(in Input) measurement {
	merged := map[[2]string]Pair{} // the two names of a key are in the order of Input.Members
	index := map[string]int{}
	for i, m := range in.Members {
		index[m.Host] = i
	}
	for _, p := range in.Pairs {
		a, okA := index[p.A]
		b, okB := index[p.B]
		if !okA || !okB || a == b {
			continue
		}
		if a > b {
			p.A, p.B = p.B, p.A
		}
		key := [2]string{p.A, p.B}
		if old, ok := merged[key]; ok {
			p.P50, p.P99, p.Probes = max(p.P50, old.P50), max(p.P99, old.P99), min(p.Probes, old.Probes)
		}
		merged[key] = p
	}
	// Every pair of members needs a measurement with an answered probe.
	m := measurement{median: map[[2]string]time.Duration{}, fewestProbes: MinProbes}
	for i, a := range in.Members {
		for _, b := range in.Members[i+1:] {
			p, ok := merged[[2]string{a.Host, b.Host}]
			if !ok || p.Probes <= 0 {
				m.missing = append(m.missing, a.Host+" and "+b.Host)
				continue
			}
			m.add(p)
		}
	}
	return m
}

// add includes one pair of members in the summary.
func (m *measurement) add(p Pair) {
	m.median[[2]string{p.A, p.B}], m.median[[2]string{p.B, p.A}] = p.P50, p.P50
	m.p99 = max(m.p99, p.P99, p.P50)
	m.fewestProbes = min(m.fewestProbes, p.Probes)
	if m.worst.A == "" || p.P50 > m.worst.P50 {
		m.worst = p
	}
}

// leader returns the member with the smallest sum of median round-trip times to the others. A pair that was not
// measured counts as an hour, so that an unreachable host is not chosen.
func (m measurement) leader(members []Member) string {
	var name string
	var least time.Duration
	for _, a := range members {
		var sum time.Duration
		for _, b := range members {
			if a.Host == b.Host {
				continue
			}
			d, ok := m.median[[2]string{a.Host, b.Host}]
			if !ok {
				d = time.Hour
			}
			sum += d
		}
		if name == "" || sum < least {
			name, least = a.Host, sum
		}
	}
	return name
}

package meshtest

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/simhook"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

const (
	// A fault lasts from minFault to maxFault. Short faults are more frequent, because the logarithm is uniform.
	minFault = 500 * time.Millisecond
	maxFault = 30 * time.Second
	// The time from the beginning of one fault to that of the next is uniform from minPause to maxPause.
	minPause = time.Second
	maxPause = 15 * time.Second
	// syncWait is how long a member has to call Disk.Sync before it crashes anyway.
	syncWait = 2 * time.Second
	// sendTime is the wait between a crash in Disk.Sync and the cut of the member's network. The packets that the program
	// has written before the crash leave meanwhile.
	sendTime = simhook.TimeSlot
)

// faultKind is what a fault does to its members.
type faultKind int

const (
	partition   faultKind = iota // cuts the members off from the other members
	crash                        // crashes the members at once
	crashInSync                  // crashes each member in its next Disk.Sync, or after syncWait
	stop                         // stops a member cleanly
)

// faultKinds has each kind as often as it should occur.
var faultKinds = []faultKind{partition, partition, partition, crash, crash, crashInSync, crashInSync, stop}

// step is the beginning or the end of a fault.
type step struct {
	at time.Duration // since injection.began
	do func()
}

// injection is one call of InjectFaults. The call first plans all faults as steps, and then runs the steps in the order
// of their times.
type injection struct {
	planet  *Planet
	restart func(member string) // the argument of InjectFaults; may be nil
	began   time.Time
	steps   []step

	partitions map[int][]*machine // the minority of each partition that is in effect, by the number of its fault
	held       map[*machine]bool  // the members that a fault has ended, or is about to crash
	syncing    loop.Trigger       // a member has crashed in Disk.Sync
}

// InjectFaults injects random faults for the duration d, and logs each of them. The seed determines the faults.
// A fault lasts up to 30 s, and faults overlap. When InjectFaults returns, all faults have ended.
//
//   - A partition cuts off up to half of the members. Overlapping partitions make more groups.
//   - A crash hits one member or several at once, up to all of them. Some crashes wait until the member calls [Disk.Sync].
//   - A stop is a clean [Planet.Stop] of one member.
//
// Crashes and stops hit only the members that have a program of [Planet.Go]. A member without a program can be the client
// of the test. If restart is not nil, they hit all members, and restart is called after each start of a member.
func (p *Planet) InjectFaults(d time.Duration, restart func(member string)) {
	p.t.Helper()
	running := slices.DeleteFunc(slices.Clone(p.machines), func(m *machine) bool { return !m.run.running })
	crashable := slices.DeleteFunc(slices.Clone(running), func(m *machine) bool { return restart == nil && len(m.programs) == 0 })
	impossible := func(k faultKind) bool {
		if k == partition {
			return len(running) < 2
		}
		return len(crashable) == 0
	}
	kinds := slices.DeleteFunc(slices.Clone(faultKinds), impossible)
	if len(kinds) == 0 {
		p.t.Fatal("meshtest: InjectFaults needs two running members, or a running member with a program")
	}
	in := &injection{
		planet:     p,
		restart:    restart,
		began:      time.Now(),
		partitions: make(map[int][]*machine),
		held:       make(map[*machine]bool),
		syncing:    loop.NewTrigger(),
	}
	pause := func() time.Duration { return minPause + time.Duration(p.random.Int64N(int64(maxPause-minPause))) }
	for number, at := 1, pause(); at < d; number, at = number+1, at+pause() {
		length := time.Duration(float64(minFault) * math.Pow(float64(maxFault/minFault), p.random.Float64()))
		switch kind := kinds[p.random.IntN(len(kinds))]; kind {
		case partition:
			in.planPartition(number, in.choose(running, len(running)/2), at, min(at+length, d))
		case stop:
			in.planOutage(kind, in.choose(crashable, 1), at, min(at+length, d))
		case crash:
			in.planOutage(kind, in.choose(crashable, len(crashable)), at, min(at+length, d))
		case crashInSync:
			in.planOutage(kind, in.choose(crashable, len(crashable)), at, min(at+syncWait+length, d))
		}
	}
	in.steps = append(in.steps, step{d, func() {}}) // the call lasts for all of d
	slices.SortStableFunc(in.steps, func(a, b step) int { return cmp.Compare(a.at, b.at) })
	for _, s := range in.steps {
		in.waitUntil(s.at)
		s.do()
	}
}

// choose returns a random selection of at least one member and at most limit members, in their original order.
func (in *injection) choose(from []*machine, limit int) (chosen []*machine) {
	shuffled := in.planet.random.Perm(len(from))
	count := 1 + in.planet.random.IntN(limit)
	order := shuffled[:count]
	slices.Sort(order)
	for _, i := range order {
		chosen = append(chosen, from[i])
	}
	return chosen
}

func (in *injection) log(event string, members ...*machine) {
	in.planet.t.Logf("meshtest: %v: %s %v", time.Since(in.began).Round(time.Millisecond), event, namesOf(members))
}

// waitUntil waits until the time of a step. If a member crashes in Disk.Sync meanwhile, waitUntil completes that crash.
func (in *injection) waitUntil(at time.Duration) {
	over := time.After(at - time.Since(in.began))
	for {
		select {
		case <-over:
			return
		case <-in.syncing:
			time.Sleep(sendTime)
			for _, m := range in.planet.machines {
				if m.run.disk.hasCrashed() {
					in.crash(m)
				}
			}
		}
	}
}

// planPartition plans the steps that cut off minority and heal the partition. number identifies the fault.
func (in *injection) planPartition(number int, minority []*machine, from, until time.Duration) {
	begin := func() {
		in.log("partition", minority...)
		in.partitions[number] = minority
		in.applyPartitions()
	}
	end := func() {
		in.log("heal", minority...)
		delete(in.partitions, number)
		in.applyPartitions()
	}
	in.steps = append(in.steps, step{from, begin}, step{until, end})
}

// applyPartitions puts two members into one group if no partition separates them.
func (in *injection) applyPartitions() {
	together := func(a, b *machine) bool {
		for _, minority := range in.partitions {
			if slices.Contains(minority, a) != slices.Contains(minority, b) {
				return false
			}
		}
		return true
	}
	groups := make([][]string, len(in.planet.machines))
	for _, m := range in.planet.machines {
		// A group has the index of its first member, so the other entries of groups stay empty.
		first := slices.IndexFunc(in.planet.machines, func(other *machine) bool { return together(m, other) })
		groups[first] = append(groups[first], m.name)
	}
	in.planet.Partition(groups...)
}

// planOutage plans a crash or a stop, and the start after it. Outages overlap, so an outage skips each member that is
// still down, or about to crash, because of an earlier outage.
func (in *injection) planOutage(kind faultKind, members []*machine, from, until time.Duration) {
	var hit []*machine // known only when the outage begins
	claim := func() {
		hit = slices.DeleteFunc(members, func(m *machine) bool { return in.held[m] })
		for _, m := range hit {
			in.held[m] = true
		}
	}
	each := func(do func(*machine)) func() {
		return func() {
			for _, m := range hit {
				do(m)
			}
		}
	}
	in.steps = append(in.steps, step{from, claim})
	switch kind {
	case stop:
		in.steps = append(in.steps, step{from, each(in.stop)})
	case crashInSync:
		in.steps = append(in.steps, step{from, each(in.crashAtNextSync)}, step{min(from+syncWait, until), each(in.crash)})
	default:
		in.steps = append(in.steps, step{from, each(in.crash)})
	}
	in.steps = append(in.steps, step{until, each(in.start)})
}

func (in *injection) stop(m *machine) {
	in.log("stop", m)
	_ = in.planet.Stop(m.name) // an error is expected, because written data stays undelivered during a partition
}

// crashAtNextSync makes the member crash in its next call of Disk.Sync. That exposes a program that answers first and
// flushes afterwards. Both happen at one instant of virtual time, so no timed crash can come between them.
//
// The crash has two halves. The program's goroutine kills the run, and the goroutine of the test completes the crash in
// waitUntil, because only that goroutine may change the Planet.
func (in *injection) crashAtNextSync(m *machine) {
	r := m.run
	r.disk.setBeforeSync(func() {
		awaitIdle() // otherwise the scheduler would decide what the other goroutines have sent
		r.kill()
		in.syncing.Fire()
	})
}

// crash crashes a member, or completes its crash in Disk.Sync. It does nothing if waitUntil has completed that crash already.
func (in *injection) crash(m *machine) {
	if !m.run.running {
		return
	}
	if m.run.disk.hasCrashed() {
		in.log("crash in Sync", m)
	} else {
		in.log("crash", m)
	}
	in.planet.crash(m)
}

func (in *injection) start(m *machine) {
	in.log("start", m)
	delete(in.held, m)
	in.planet.Start(m.name)
	if in.restart != nil {
		in.restart(m.name)
	}
}

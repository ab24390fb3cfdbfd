package main

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/planetmesh/planetmesh/overlay/meshnet"
	"github.com/planetmesh/planetmesh/overlay/meshtest"
	"github.com/planetmesh/planetmesh/planet"
)

// terminal is the input and the output of a member.
type terminal struct {
	input chan string
	mu    sync.Mutex
	lines []string // of the current run
}

func (t *terminal) Write(b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lines = append(t.lines, strings.TrimSpace(strings.TrimPrefix(string(b), "added:")))
	return len(b), nil
}

func (t *terminal) clear() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lines = nil
}

func (t *terminal) shows(lines []string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Equal(t.lines, lines)
}

func TestServiceOutlastsTheLossOfEachMember(t *testing.T) {
	cities, err := planet.Load("planet.json")
	if err != nil {
		t.Fatal(err)
	}
	tickets := map[string]meshnet.TicketRequest{"kyoto": request, "lagos": request, "lima": request}
	meshtest.RunWith(t, meshtest.Options{Planet: cities, Tickets: tickets}, func(t *testing.T, p *meshtest.Planet) {
		all, terminals := p.Members(), make(map[string]*terminal)
		for i, name := range all {
			term, log, snapshots := &terminal{input: make(chan string, 1)}, raft.NewInmemStore(), raft.NewInmemSnapshotStore()
			terminals[name] = term
			p.Go(name, func(ctx context.Context, m *meshtest.Member) error {
				term.clear()
				return member{m.Gateway, i == 0, log, log, snapshots, newSet(term)}.serve(ctx, term.input)
			})
		}
		var want []string
		add := func(line string, running ...string) {
			t.Helper()
			want = append(want, line)
			terminals[running[0]].input <- line
			time.Sleep(time.Minute)
			for _, name := range running {
				if !terminals[name].shows(want) {
					t.Fatalf("a minute after %q, %s does not have %q", line, name, want)
				}
			}
		}

		add("first", all...)
		for i, lost := range all { // the founder comes first
			restarted, other := all[(i+1)%size], all[(i+2)%size]
			p.Crash(lost)
			add("without "+lost, restarted, other)
			time.Sleep(30 * time.Minute)
			p.Crash(restarted)
			p.Start(restarted)
			add("after a restart of "+restarted, restarted, other)
			if _, err := p.Gateway(restarted).Ticket(meshnet.TicketRequest{Site: "guest-of-" + restarted}); err != nil {
				t.Errorf("%s makes no ticket without %s: %v", restarted, lost, err)
			}
			time.Sleep(30 * time.Minute)
			add("an hour without "+lost, other, restarted)
			p.Start(lost)
			add("with "+lost+" again", lost, restarted, other)
		}
	})
}

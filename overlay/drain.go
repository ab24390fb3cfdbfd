package overlay

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"
)

// fileDrained is there while the gateway is drained: maintenance has restarts in it.
const fileDrained = "drained"

// tellMany is how many gateways are told of it at a time.
const tellMany = 32

// ErrNoStandby is returned by Mesh.SetDrained where nobody can take over.
var ErrNoStandby = errors.New("no other gateway of this site can take over")

// recall goes on as drained as the run before was.
func (s *siblings) recall() error {
	_, err := s.self.store.Load(fileDrained)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	s.noteDrained(true)
	return err
}

func (s *siblings) noteDrained(drained bool) {
	s.lans.drained.Store(drained)
	text := ""
	if drained {
		text = "this gateway is drained: the others of its site go first; to end that: meshd drain --undo"
	}
	s.warn("drained", text)
}

func (s *siblings) setDrained(ctx context.Context, drained bool) error {
	if alone := s.alone(); drained && len(alone) > 0 {
		return fmt.Errorf("%w %v", ErrNoStandby, alone)
	}
	if err := s.announceDrained(drained); err != nil {
		return err
	}
	var g errgroup.Group
	g.SetLimit(tellMany)
	peers := s.answering()
	missed := make([]string, len(peers))
	for i, id := range peers {
		g.Go(func() error {
			if s.tell(ctx, id) != nil {
				missed[i] = s.registry.nameOf(id)
			}
			return nil
		})
	}
	_ = g.Wait() // no function has an error
	if missed = slices.DeleteFunc(missed, func(name string) bool { return name == "" }); len(missed) > 0 {
		return fmt.Errorf("it is announced, but %s may not know yet: %w", strings.Join(missed, ", "), ErrNoPath)
	}
	return nil
}

func (s *siblings) announceDrained(drained bool) (err error) {
	s.draining.Lock()
	defer s.draining.Unlock()
	if drained {
		err = s.self.store.Save(fileDrained, nil)
	} else {
		err = s.self.store.Delete(fileDrained)
	}
	if err != nil {
		return err
	}
	s.noteDrained(drained)
	s.publisher.rerouted()
	wake(s.publisher.republish) // tries again if this fails
	return s.publisher.publishIfChanged()
}

// alone are the announced prefixes that would stay with this gateway if it was drained.
func (s *siblings) alone() []netip.Prefix {
	var out []netip.Prefix
	for prefix, mates := range s.mates() {
		if len(mates) == 0 || mates[0].priority >= drainedPriority {
			out = append(out, prefix)
		}
	}
	slices.SortFunc(out, netip.Prefix.Compare)
	return out
}

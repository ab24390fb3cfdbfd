package overlay

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// savePause is the least time between two writes. The first change of a burst
// is written at once: a gateway that is killed right after it met the others
// must find them again.
const savePause = time.Second

// saver keeps on disk what parts want to find there after a restart, so that a mesh
// whose seed is gone re-forms.
type saver struct {
	*board
	unsaved chan struct{}  // capacity 1: what is on disk is old
	stores  []func() error // one of each part

	paced func(time.Duration) time.Duration // makes savePause longer; may be nil

	cause, harm string // of the warning while that fails
}

func (s *saver) run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-s.unsaved:
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(settle):
		}
		text, pause := "", savePause
		if s.paced != nil {
			pause = s.paced(pause)
		}
		if err := s.save(); err != nil {
			pause = retryPause
			wake(s.unsaved)
			text = fmt.Sprintf("%s: %v", s.harm, err)
		}
		s.warn(s.cause, text)
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pause):
		}
	}
}

// save lets every part store what it has, also if another one cannot.
func (s *saver) save() error {
	var errs []error
	for _, store := range s.stores {
		errs = append(errs, store())
	}
	return errors.Join(errs...)
}

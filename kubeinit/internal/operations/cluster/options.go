package cluster

import (
	"fmt"
	"io"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/output/ui"
)

// Console connects an operation to the user who runs it.
type Console struct {
	// Command is the name of the running command, for hints.
	Command string
	// Env is the user's environment, as KEY=value.
	Env []string
	// Out receives results and progress, and Warn the warnings of an operation that has no view.
	Out  io.Writer
	Warn func(string)
	// NewView returns the view that shows plans and events for the hosts of an inventory.
	NewView func(*inventory.Inventory) *ui.View
	// Terminal says that Confirm can ask the user.
	Terminal bool
	// Confirm returns nil if the user answers yes. hint says what to type if there is no terminal.
	Confirm func(question, hint string) error
	// Connect returns the hosts of an inventory, with the user's SSH credentials.
	Connect func(*inventory.Inventory) (hosts map[string]host.Host, closeAll func() error, err error)
}

func (c Console) println(line string) { fmt.Fprintln(c.Out, line) }

// confirmUnless asks a question unless the user has agreed in advance.
func (c Console) confirmUnless(yes bool, question string) error {
	if yes {
		return nil
	}
	return c.Confirm(question, "repeat the command with --yes")
}

// Options are common to the operations that change a cluster.
type Options struct {
	File      string // the path of the inventory
	Yes       bool   // do not ask for confirmation
	BreakLock bool   // take the cluster lock even if another run holds it
	Parallel  int    // the number of hosts that work at the same time; 0 means 16
	Selection Selection
	Consent   Consent
}

// sessionConfig configures a session that requires all hosts and takes the cluster lock.
func (o *Options) sessionConfig() sessionConfig {
	return sessionConfig{file: o.File, selectHosts: requireAllHosts, withView: true, locked: true, breakLock: o.BreakLock, consent: o.Consent}
}

// sessionWithSelection is sessionConfig for the operations that can leave out hosts.
func (o *Options) sessionWithSelection() sessionConfig {
	config := o.sessionConfig()
	config.check, config.selectHosts = o.Selection.check, o.Selection.selectHosts
	return config
}

// confirmPlan asks for confirmation of a plan that has changes. With --yes, it only shows the destructive steps.
// hint says what to type if there is no terminal.
func (o *Options) confirmPlan(s *session, p phase.Plan, hint string) error {
	if p.Changes() == 0 || o.Yes {
		if len(p.Destructive()) > 0 {
			s.view.Destructive(p)
		}
		return nil
	}
	err := s.confirm(p, hint)
	s.watch.lap("agree") // the time that the user took to answer
	return err
}

package mesh

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/planetmesh/planetmesh/internal/system/meshunit"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// restartPending marks a member whose meshd must restart, so that an interrupted run is resumed.
const restartPending = meshState + "/kubeinit-restart"

// restartChange is the change of a meshd that gets new addresses while it runs.
var restartChange = phase.Change{What: "meshd", To: "restarted, to use the new addresses"}

// addressConfig keeps a member's addresses in meshd.yaml. meshd reads them only when it starts. A member that reaches its peers
// needs no seeds, so a new seed alone restarts no meshd.
type addressConfig struct {
	wanted addresses
	runs   bool // meshd runs
	cutOff bool // meshd lacks the path to a member that runs
}

func newAddressConfig(inv *inventory.Inventory, h *inventory.Host, looks []*hostState) *addressConfig {
	c := &addressConfig{wanted: addressesOf(inv, h)}
	at := slices.IndexFunc(looks, func(l *hostState) bool { return l.host.Name == h.Name })
	if at < 0 || looks[at].mesh == nil {
		return c
	}
	own := looks[at]
	c.runs = true
	c.cutOff = slices.ContainsFunc(looks, func(l *hostState) bool { return l != own && l.member && l.mesh != nil && !own.reaches(l) })
	return c
}

// String is the title of the step.
func (*addressConfig) String() string { return "endpoint and seeds in " + meshConfig }

func (c *addressConfig) needsRestart(ctx context.Context, h host.Host, e configEdit) (bool, error) {
	if !c.runs {
		return false, nil
	}
	if e.changes && (e.newEndpoint || c.cutOff) {
		return true, nil
	}
	return fileExists(ctx, h, restartPending)
}

// Observe compares the file.
func (c *addressConfig) Observe(ctx context.Context, h host.Host) (changes []phase.Change, err error) {
	e, _, err := c.wanted.readEdit(ctx, h)
	if err != nil {
		return nil, err
	}
	if e.changes {
		if changes, err = e.block.Observe(ctx, h); err != nil {
			return nil, err
		}
	}
	restart, err := c.needsRestart(ctx, h, e)
	if restart {
		changes = append(changes, restartChange)
	}
	return changes, err
}

// Apply edits the file, and restarts meshd if that is necessary.
func (c *addressConfig) Apply(ctx context.Context, h host.Host, log func(string)) error {
	e, text, err := c.wanted.readEdit(ctx, h)
	if err != nil {
		return err
	}
	restart, err := c.needsRestart(ctx, h, e)
	if err == nil && restart {
		err = h.WriteFile(ctx, restartPending, nil, 0o600)
	}
	if err == nil && e.dropsOld {
		err = dropOldEndpoint(ctx, h, text)
	}
	if err == nil && e.changes {
		err = e.block.Apply(ctx, h, log)
	}
	if err != nil || !restart {
		return err
	}
	if _, err := h.Run(ctx, host.Command{Args: []string{"systemctl", "restart", "--", meshunit.Name}, Output: log}); err != nil {
		return err
	}
	return h.Remove(ctx, restartPending)
}

func dropOldEndpoint(ctx context.Context, h host.Host, text string) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	if err := intent.KeepFile(ctx, meshConfig); err != nil {
		return err
	}
	return journal.Rewrite(ctx, h, meshConfig, []byte(oldEndpoint.ReplaceAllString(text, "")))
}

// Verify observes again.
func (c *addressConfig) Verify(ctx context.Context, h host.Host) error {
	return action.Verify(ctx, h, c)
}

// Undo restores the file.
func (*addressConfig) Undo(ctx context.Context, h host.Host) error {
	return action.Block{}.Undo(ctx, h)
}

// AddressSteps returns the steps that give the running members the addresses of the inventory. They need no path between the
// members, so they can heal a mesh whose members have all moved.
func (s State) AddressSteps() phase.List {
	var steps phase.List
	if checkSameMesh(s.looks) != nil {
		return nil
	}
	for _, l := range s.running() {
		if l.member && l.placed {
			steps.Add(phase.Mesh, l.host.Name, "meshd.yaml", newAddressConfig(s.inv, l.host, s.looks))
		}
	}
	return steps
}

// Restarts reports whether a plan of AddressSteps restarts a meshd. Otherwise its changes can wait for the steps of Steps.
func Restarts(p phase.Plan) bool {
	return slices.ContainsFunc(p.Steps, func(step phase.PlanStep) bool { return slices.Contains(step.Changes, restartChange) })
}

// AddressProblems compares the meshd.yaml of each running member with the inventory. apply is the command line that corrects it.
func (s State) AddressProblems(ctx context.Context, apply string) []Problem {
	running := s.running()
	problems := make([]Problem, len(running))
	var wg sync.WaitGroup
	for i, l := range running {
		if !l.member {
			continue
		}
		wg.Go(func() {
			name := l.host.Name
			p := Problem{ID: "mesh-addresses", Host: name, Text: meshConfig + " on " + name + " ", Fix: apply}
			switch e, _, err := addressesOf(s.inv, l.host).readEdit(ctx, s.hosts[name]); {
			case err != nil:
				p.ID = "not-checked"
				p.Text += "is unknown: " + err.Error()
			case e.changes:
				p.Text += "lacks the present addresses of the inventory"
			case e.problem != "":
				p.Text += e.problem
				p.Fix = cmp.Or(e.fix, "make it a plain file with one key in a line") + ", then " + apply
			default:
				return
			}
			problems[i] = p
		})
	}
	wg.Wait()
	return slices.DeleteFunc(problems, func(p Problem) bool { return p.ID == "" })
}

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
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// restartPending is a file that exists from before the edit of meshd.yaml until meshd has restarted. If a run is
// interrupted between the two, the next run finds meshd.yaml correct, and learns from this file that the restart is missing.
const restartPending = meshState + "/kubeinit-restart"

// restartChange is the change in a plan for a running meshd that must restart to use its new addresses.
var restartChange = phase.Change{What: "meshd", To: "restarted, to use the new addresses"}

// addressConfig is the action that keeps a member's addresses in meshd.yaml: its endpoint, which is its own public address,
// and its seeds, which are the addresses at which it looks for the other members.
//
// meshd reads the addresses only when it starts. A new endpoint therefore restarts meshd. New seeds restart meshd only if
// the member is cut off, because a member that reaches its peers needs no seeds.
type addressConfig struct {
	wanted addresses
	runs   bool // the member's meshd answers
	cutOff bool // the member's meshd has no path to some other working member
}

func newAddressConfig(inv *inventory.Inventory, h *inventory.Host, states []*hostState) *addressConfig {
	c := &addressConfig{wanted: addressesOf(inv, h)}
	at := slices.IndexFunc(states, func(hs *hostState) bool { return hs.host.Name == h.Name })
	if at < 0 || states[at].status == nil {
		return c // meshd does not run, so it needs no restart
	}
	own := states[at]
	c.runs = true
	c.cutOff = slices.ContainsFunc(states, func(other *hostState) bool {
		// No address connects a host that the mesh has excluded.
		shouldConnect := other != own && own.isWorkingMember() && other.isWorkingMember()
		return shouldConnect && !own.reaches(other)
	})
	return c
}

// String is the title of the step.
func (*addressConfig) String() string { return "endpoint and seeds in " + meshConfig }

// needsRestart reports whether a running meshd must restart: because of the edit, or because an earlier run was interrupted.
func (c *addressConfig) needsRestart(ctx context.Context, h host.Host, e configEdit) (bool, error) {
	if !c.runs {
		return false, nil
	}
	if e.changesFile && (e.changesEndpoints || c.cutOff) {
		return true, nil
	}
	return fileExists(ctx, h, restartPending)
}

// Observe reports the change of the file, and the restart if meshd needs one.
func (c *addressConfig) Observe(ctx context.Context, h host.Host) (changes []phase.Change, err error) {
	e, _, err := c.wanted.readEdit(ctx, h)
	if err != nil {
		return nil, err
	}
	if e.changesFile {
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
	if err == nil && e.dropsOld { // an old release has written the endpoint outside kubeinit's block of the file
		err = dropOldEndpoint(ctx, h, text)
	}
	if err == nil && e.changesFile {
		err = e.block.Apply(ctx, h, log)
	}
	if err != nil || !restart {
		return err
	}
	if err := journal.StartUnit(ctx, h, log, journal.Restart, meshunit.Name); err != nil {
		return err
	}
	return h.Remove(ctx, restartPending)
}

// dropOldEndpoint saves meshd.yaml in the journal, and removes the lines that oldEndpoint matches. text is the file's content.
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
// members, so they can repair a mesh whose members have all moved. There are no steps if the hosts are in different meshes.
func (s State) AddressSteps() phase.List {
	var steps phase.List
	if checkSameMesh(s.seen) != nil {
		return nil
	}
	for _, hs := range s.running() {
		if hs.member && hs.hasAddress {
			steps.Add(phase.Mesh, hs.host.Name, "meshd.yaml", newAddressConfig(s.inv, hs.host, s.seen))
		}
	}
	return steps
}

// Restarts reports whether a plan of AddressSteps restarts a meshd. If it does not, the caller can leave the changes to [Steps].
func Restarts(p phase.Plan) bool {
	return slices.ContainsFunc(p.Steps, func(step phase.PlanStep) bool { return slices.Contains(step.Changes, restartChange) })
}

// AddressProblems compares the meshd.yaml of each running member with the inventory. apply is the command line that
// corrects the file.
func (s State) AddressProblems(ctx context.Context, apply string) []Problem {
	running := s.running()
	problems := make([]Problem, len(running))
	var wg sync.WaitGroup
	for i, hs := range running {
		if !hs.member {
			continue
		}
		wg.Go(func() {
			name := hs.host.Name
			p := Problem{ID: check.MeshAddresses, Host: name, Text: meshConfig + " on " + name + " ", Fix: apply}
			e, _, err := addressesOf(s.inv, hs.host).readEdit(ctx, s.hosts[name])
			switch {
			case err != nil:
				p.ID = check.NotChecked
				p.Text += "is unknown: " + err.Error()
			case e.changesFile:
				p.Text += "lacks the present addresses of the inventory"
			case e.problem != "":
				p.Text += e.problem
				p.Fix = cmp.Or(e.fix, "make it a plain file with one key in a line") + ", then " + apply
			default:
				return // the entry in problems stays zero, and is dropped below
			}
			problems[i] = p
		})
	}
	wg.Wait()
	return slices.DeleteFunc(problems, func(p Problem) bool { return p.ID == check.Check{} })
}

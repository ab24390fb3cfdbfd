package phase

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// graph is a validated list of steps: the IDs are unique, the hosts are connected, and the dependencies have no
// cycle.
type graph struct {
	steps []Step
	needs [][]int // for each step, the indexes of the steps that it depends on
}

// newGraph validates the steps and reports all errors.
func newGraph(steps []Step, hosts map[string]host.Host) (*graph, error) {
	g := &graph{steps: steps, needs: make([][]int, len(steps))}
	var errs []error
	indexByID := map[string]int{}
	for i, s := range steps {
		if _, twice := indexByID[s.ID]; twice {
			errs = append(errs, fmt.Errorf("step %s appears twice", s.ID))
		}
		indexByID[s.ID] = i
		errs = append(errs, checkStep(s, hosts))
	}
	for i, s := range steps {
		for _, need := range s.Needs {
			found, err := g.resolve(indexByID, i, need)
			errs = append(errs, err)
			g.needs[i] = append(g.needs[i], found...)
		}
		slices.Sort(g.needs[i])
		g.needs[i] = slices.Compact(g.needs[i])
	}
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	return g, g.checkAcyclic()
}

func checkStep(s Step, hosts map[string]host.Host) error {
	name, rooted := strings.CutPrefix(s.ID, string(s.Phase)+"/"+s.Host+"/")
	switch {
	case !rooted || name == "" || s.Phase == "" || s.Host == "":
		return fmt.Errorf("step %q is not named phase/host/name, here %s/%s/…", s.ID, s.Phase, s.Host)
	case !slices.Contains(Order, s.Phase):
		return fmt.Errorf("step %s has an unknown phase", s.ID)
	case hosts[s.Host] == nil:
		return fmt.Errorf("step %s is for a host that is not connected", s.ID)
	case s.Action == nil:
		return fmt.Errorf("step %s has no action", s.ID)
	}
	return nil
}

// resolve returns the indexes of the steps that a dependency of step i matches; see Step.Needs.
func (g *graph) resolve(indexByID map[string]int, i int, need string) ([]int, error) {
	if !strings.HasSuffix(need, "/") {
		j, found := indexByID[need]
		if !found {
			return nil, fmt.Errorf("step %s needs %s, which does not exist", g.steps[i].ID, need)
		}
		return []int{j}, nil
	}
	var found []int
	for j, s := range g.steps {
		if j != i && strings.HasPrefix(s.ID, need) {
			found = append(found, j)
		}
	}
	// A whole phase may have no steps in this run. Any other prefix must match a step.
	namesPhase := slices.Contains(Order, Name(strings.TrimSuffix(need, "/")))
	if len(found) == 0 && !namesPhase {
		return nil, fmt.Errorf("step %s needs %s, which matches no step", g.steps[i].ID, need)
	}
	return found, nil
}

// checkAcyclic returns an error for the first dependency cycle that a depth-first search finds.
func (g *graph) checkAcyclic() error {
	const (
		unseen = iota
		open   // on the current path of the search
		closed // visited, and not part of a cycle
	)
	state := make([]int, len(g.steps))
	var path []int
	var visit func(i int) error
	visit = func(i int) error {
		state[i] = open
		path = append(path, i)
		for _, j := range g.needs[i] {
			if state[j] == open {
				cycle := append(path[slices.Index(path, j):], j) // from j along the path, and back to j
				return g.cycleError(cycle)
			}
			if state[j] == unseen {
				if err := visit(j); err != nil {
					return err
				}
			}
		}
		state[i] = closed
		path = path[:len(path)-1]
		return nil
	}
	for i := range g.steps {
		if state[i] == unseen {
			if err := visit(i); err != nil {
				return err
			}
		}
	}
	return nil
}

func (g *graph) cycleError(path []int) error {
	var ids []string
	for _, i := range path {
		ids = append(ids, g.steps[i].ID)
	}
	return fmt.Errorf("dependency cycle: %s", strings.Join(ids, " -> "))
}

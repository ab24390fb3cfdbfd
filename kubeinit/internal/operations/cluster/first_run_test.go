package cluster

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

func TestFirstInstallationFitsOneScreenAndAsksOnce(t *testing.T) {
	planOf := func(destroys string) (p phase.Plan) {
		for i := range 500 {
			step := phase.PlanStep{ID: fmt.Sprint("prepare/h/", i), Host: fmt.Sprint("h", i%50), Changes: []phase.Change{{What: "a detail"}}}
			p.Steps = append(p.Steps, step)
		}
		p.Steps[0].Changes[0] = phase.Change{What: "reset", Destroys: destroys}
		return p
	}
	for _, tt := range []struct {
		name      string
		apply     Apply
		change    func(*site)
		destroys  string
		questions int
		details   bool
	}{
		{name: "fresh hosts", questions: 1},
		{name: "--verbose", apply: Apply{Verbose: true}, questions: 2, details: true},
		{name: "destructive step", destroys: "the thesis", questions: 2},
		{name: "routers", change: func(on *site) { on.inv.Sites[0].Mesh = inventory.MeshNone }, questions: 2},
		{name: "running cluster", change: func(on *site) { on.installed("m1") }, questions: 2, details: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			on := newSite(t, "1.36")
			on.inv.Sites[0].Mesh = inventory.MeshNode
			if tt.change != nil {
				tt.change(on)
			}
			s, out := on.session(Consent{})
			s.console.Terminal = true
			questions := 0
			s.console.Confirm = func(string, string) error {
				if questions++; !tt.details && strings.Count(out.String(), "\n") > 22 {
					t.Errorf("the question follows\n%s", out)
				}
				return nil
			}
			err := tt.apply.confirmInstallation(s, planOf(""), true)
			out.Reset()
			err = errors.Join(err, tt.apply.confirmInstallation(s, planOf(tt.destroys), false))
			details := strings.Contains(out.String(), "a detail")
			if err != nil || questions != tt.questions || details != tt.details || !strings.Contains(out.String(), tt.destroys) {
				t.Errorf("%d questions, details %t, %v", questions, details, err)
			}
		})
	}
}

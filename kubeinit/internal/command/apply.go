package command

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/plan"
)

func newPlan() *cobra.Command {
	var (
		file, out        string
		redecide, asJSON bool
		chosen           selection
	)
	cmd := &cobra.Command{
		Use:   "plan -f FILE [-o PLAN]",
		Short: "Show what apply would change",
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return opening{file: file, check: chosen.check, reach: chosen.reach, shown: true, asJSON: asJSON}.use(cmd, func(ctx context.Context, s *session) (err error) {
				if all, err := s.showJoining(ctx, out); all || err != nil {
					return err
				}
				b, err := newBuild(ctx, s, building{redecide: redecide})
				if err != nil {
					return err
				}
				defer func() { err = errors.Join(err, b.takeBack(context.WithoutCancel(ctx))) }()
				p, err := (&phase.Executor{Hosts: s.hosts}).Plan(ctx, b.steps)
				s.view.Plan(p)
				err = errors.Join(err, s.checkSkipped(p), b.tellByHand(ctx, false))
				if err != nil || out == "" {
					return err
				}
				return savePlan(out, b.planFile(p))
			})
		},
	}
	flags := cmd.Flags()
	addInventory(cmd, &file)
	chosen.addFlags(cmd)
	flags.StringVarP(&out, "out", "o", "", "save the plan to `FILE`, for apply --plan")
	flags.BoolVar(&redecide, "redecide", false, "recompute the decisions from new measurements: etcd timers, MTU, etcd leader, version")
	flags.BoolVar(&asJSON, "json", false, "print JSON lines")
	return cmd
}

// applying are the options of apply.
type applying struct {
	selection                        selection
	file, plan                       string
	yes, redecide, asJSON, breakLock bool
	keepFailed                       bool
	parallel                         int
	consent                          consent
}

func newApply() *cobra.Command {
	var a applying
	cmd := &cobra.Command{
		Use:   "apply -f FILE [--plan PLAN] [--yes]",
		Short: "Install the cluster, or converge it to the inventory",
		Long: `Apply inspects the hosts, shows the plan, asks for confirmation and makes the changes. It is idempotent: it
resumes an interrupted run, and changes nothing that already matches the inventory. If kubeadm fails on a host,
that step is rolled back on that host only. It never resets a host that has joined the cluster. If kubeadm was
interrupted on a host and left it half installed, the plan says DESTRUCTIVE and needs --allow-reset.`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return a.run(cmd) },
	}
	flags := cmd.Flags()
	addInventory(cmd, &a.file)
	a.selection.addFlags(cmd)
	flags.StringVar(&a.plan, "plan", "", "saved plan `FILE`; abort if the changes now differ from it")
	flags.BoolVar(&a.yes, "yes", false, "do not ask for confirmation")
	flags.BoolVar(&a.redecide, "redecide", false, "recompute the decisions from new measurements: etcd timers, MTU, etcd leader, version")
	flags.BoolVar(&a.asJSON, "json", false, "print JSON lines")
	flags.BoolVar(&a.breakLock, "break-lock", false, "take the cluster lock even if another run holds it")
	flags.BoolVar(&a.keepFailed, "keep-failed", false, "do not roll back a host that failed")
	flags.IntVar(&a.parallel, "parallel", 0, "number of `HOSTS` to work on in parallel (default 16)")
	a.addDestructiveFlags(cmd)
	return cmd
}

// opening is how commands begin that change a cluster.
func (a *applying) opening() opening {
	return opening{file: a.file, reach: everybody, shown: true, asJSON: a.asJSON, locked: true, breakLock: a.breakLock, consent: a.consent}
}

// selecting is opening for the commands that can leave out hosts.
func (a *applying) selecting() opening {
	o := a.opening()
	o.check, o.reach = a.selection.check, a.selection.reach
	return o
}

func (a *applying) run(cmd *cobra.Command) error {
	return a.selecting().use(cmd, func(ctx context.Context, s *session) error {
		return a.converge(ctx, cmd, s, building{})
	})
}

// converge plans a build, asks for confirmation and carries it out.
func (a *applying) converge(ctx context.Context, cmd *cobra.Command, s *session, o building) error {
	if err := a.join(ctx, cmd, s); err != nil {
		return err
	}
	s.watch.lap(phase.Mesh)
	planned, err := a.planned()
	if err != nil {
		return err
	}
	o.redecide, o.planned = a.redecide, planned
	b, err := newBuild(ctx, s, o)
	if err != nil {
		return err
	}
	if a.keepFailed {
		for i := range b.steps {
			b.steps[i].UndoOnFailure = false
		}
	}
	r, began, err := s.change(ctx, &phase.Executor{Hosts: s.hosts, Parallel: a.parallel}, b.steps, func(p phase.Plan) error {
		if err := b.tellByHand(ctx, false); err != nil {
			return err
		}
		if planned != nil {
			if len(p.Destructive()) > 0 {
				s.view.Destructive(p)
			}
			return a.compare(planned, b.planFile(p))
		}
		return a.agree(cmd, s, p, agreeToApply)
	})
	if !began {
		return errors.Join(err, b.takeBack(context.WithoutCancel(ctx)))
	}
	b.ended(ctx, recording{r, err})
	if ctx.Err() != nil {
		return err
	}
	return errors.Join(err, b.tellByHand(ctx, true)) // which may be why it failed
}

// planned is the plan that was kept, nil if none was named.
func (a *applying) planned() (*plan.File, error) {
	if a.plan == "" {
		return nil, nil //nolint:nilnil // there is none
	}
	text, err := readText(a.plan, maxPlanFile, "a plan written by kubeinit plan -o")
	if err != nil {
		return nil, err
	}
	kept, err := plan.DecodeFile(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", a.plan, err)
	}
	return kept, nil
}

// compare refuses a plan that is not the one that was kept.
func (a *applying) compare(planned, now *plan.File) error {
	d := plan.Compare(planned, now)
	if len(d) == 0 {
		return nil
	}
	lines := make([]string, len(d))
	for i, x := range d {
		lines[i] = x.String()
	}
	return cli.Hint(fmt.Errorf("plan %s is out of date:\n%s", a.plan, strings.Join(lines, "\n")), "kubeinit plan -f "+a.file+" -o "+a.plan)
}

const agreeToApply = "kubeinit apply --yes, or kubeinit plan -o PLAN and apply --plan PLAN"

// agree asks whether a plan shall be carried out, if it changes something. otherwise is
// what to type where nobody can answer.
func (a *applying) agree(cmd *cobra.Command, s *session, p phase.Plan, otherwise string) error {
	if p.Changes() == 0 || a.yes {
		if len(p.Destructive()) > 0 {
			s.view.Destructive(p)
		}
		return nil
	}
	err := s.confirm(cmd, p, otherwise)
	s.watch.lap("agree") // somebody had to be waited for
	return err
}

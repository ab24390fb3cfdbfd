package journal

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// AptGet begins every apt command. apt then does not prompt, keeps changed conffiles, and waits for the dpkg lock.
var AptGet = []string{
	"env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-y", "-q", "-o", "DPkg::Lock::Timeout=300", "-o", "Dpkg::Options::=--force-confold",
}

// AptPurge begins the command that removes packages.
var AptPurge = append(slices.Clip(AptGet), "--allow-change-held-packages", "purge")

// Package is a package on a host.
type Package struct {
	Name, Version string
	Complete      bool // false after an interrupted installation or removal
}

// Packages returns the installed packages by name. It asks rpm if rpm is set, and dpkg otherwise. For rpm, Docker's
// package containerd.io is listed under the name containerd, which it provides.
func Packages(ctx context.Context, h host.Host, rpm bool) (map[string]Package, error) {
	args := []string{"dpkg-query", "-W", "-f", "${Package} ${Version} ${db:Status-Status}\n"}
	if rpm {
		args = []string{"rpm", "-qa", "--qf", `%{NAME} %{VERSION}-%{RELEASE} installed\n`}
	}
	out, err := output(ctx, h, args...)
	all := map[string]Package{}
	for line := range strings.Lines(out) {
		// The fields are name, version and status. dpkg also lists packages that were removed.
		if f := strings.Fields(line); len(f) == 3 && f[2] != "config-files" && f[2] != "not-installed" {
			name := f[0]
			if rpm && name == "containerd.io" {
				name = "containerd"
			}
			all[name] = Package{f[0], f[1], f[2] == "installed"}
		}
	}
	return all, err
}

// packageCommand is a stored rollback command that removes or downgrades packages. Such a command may be months old,
// and apt and dnf also remove every package that has come to depend on its operands. So the command is simulated
// first, and runs only for the operands that no other package needs.
type packageCommand struct {
	verb     string   // purge or install for apt, remove for dnf
	args     []string // the command line without the operands
	operands []string // NAME, or NAME=VERSION for a downgrade
}

// parsePackageCommand recognises the rollback commands that the package "action" stores. "dnf install" is not among them,
// because it removes nothing without --allowerasing.
func parsePackageCommand(args []string) (packageCommand, bool) {
	for _, form := range []struct{ program, verb string }{{"apt-get", "purge"}, {"apt-get", "install"}, {"dnf", "remove"}} {
		if i := slices.Index(args, form.verb); i > 0 && slices.Contains(args[:i], form.program) {
			c := packageCommand{form.verb, args[:i+1], args[i+1:]}
			if form.program != "dnf" {
				// AutomaticRemove in a host's apt.conf would make apt remove unrelated packages too.
				c.args = slices.Concat(AptGet, []string{"-o", "APT::Get::AutomaticRemove=false", "--no-install-recommends", "--allow-downgrades", "--allow-change-held-packages", c.verb})
			}
			return c, true
		}
	}
	return packageCommand{}, false
}

// run rolls back as many operands as possible, and warns of the others. title is the name of the saved state.
func (c packageCommand) run(ctx context.Context, h host.Host, title string, warn func(string)) error {
	operands, kept, err := c.candidates(ctx, h, title)
	if err != nil {
		return err
	}
	safe, err := safeSubset(operands, kept, func(subset []string) (string, error) { return c.simulate(ctx, h, subset, operands) })
	if err != nil {
		return err
	}
	for _, operand := range slices.Sorted(maps.Keys(kept)) {
		warn(fmt.Sprintf("%s keeps the package %s as it is: %s", h.Name(), packageName(operand), kept[operand]))
	}
	if len(safe) == 0 {
		return nil
	}
	return run(ctx, h, slices.Concat(c.args, safe)...)
}

// candidates returns the installed operands that the rollback may change. kept maps each other installed operand to
// the reason why it stays: another program uses containerd, or a dependency has been marked as manually installed.
func (c packageCommand) candidates(ctx context.Context, h host.Host, title string) (operands []string, kept map[string]string, err error) {
	isRPM := c.verb == "remove"
	installed, err := Packages(ctx, h, isRPM)
	if err != nil {
		return nil, nil, err
	}
	// For an installation from a repository, title is "packages NAME...", with the packages that kubeinit requested. The
	// other operands came as their dependencies. If apt lists such a dependency as manually installed, an administrator wants it.
	requested, fromRepository := strings.CutPrefix(title, "packages ")
	var manual string
	if fromRepository && c.verb == "purge" {
		if manual, err = output(ctx, h, "apt-mark", "showmanual"); err != nil {
			return nil, nil, err
		}
	}
	kept = map[string]string{}
	for _, operand := range c.operands {
		name, _, _ := strings.Cut(packageName(operand), ":") // the architecture follows the colon
		p, found := installed[name]
		if !found {
			continue
		}
		operand = p.Name + operand[len(name):] // the installed package may have another name; see Packages
		var use containerdUse
		// The simulation does not find every user of containerd: a program can use it without a package dependency.
		if strings.TrimSuffix(name, ".io") == "containerd" {
			if use, err = readContainerdUse(ctx, h); err != nil {
				return nil, nil, err
			}
		}
		switch {
		case use.other != "":
			kept[operand] = use.other
		case slices.Contains(strings.Fields(manual), operand) && !slices.Contains(strings.Fields(requested), operand):
			kept[operand] = "it is marked as manually installed"
		default:
			operands = append(operands, operand)
		}
	}
	return operands, kept, nil
}

// safeSubset returns a subset of operands that can be rolled back together without a conflict. It tries all operands
// first, and otherwise grows the subset one operand at a time. It adds each other operand to kept, with its conflict.
func safeSubset(operands []string, kept map[string]string, simulate func([]string) (conflict string, err error)) (safe []string, err error) {
	if len(operands) == 0 {
		return nil, nil
	}
	if conflict, err := simulate(operands); err != nil || conflict == "" {
		return operands, err
	}
	// An operand can become safe once the operands that depend on it are in the subset. So repeat until a pass adds nothing.
	for grown := true; grown; {
		grown = false
		for _, operand := range operands {
			if slices.Contains(safe, operand) {
				continue
			}
			if kept[operand], err = simulate(append(slices.Clip(safe), operand)); err != nil {
				return nil, err
			}
			if kept[operand] == "" {
				safe = append(safe, operand)
				delete(kept, operand)
				grown = true
			}
		}
	}
	return safe, nil
}

func packageName(operand string) string {
	name, _, _ := strings.Cut(operand, "=")
	return name
}

// simulate describes the conflict that rolling back subset would cause, or returns "". all holds every operand that the
// rollback may change. For apt, a conflict is a change to a package that is not in all, or a change of the wrong kind,
// such as a removal during a downgrade.
func (c packageCommand) simulate(ctx context.Context, h host.Host, subset, all []string) (conflict string, err error) {
	if c.verb == "remove" {
		return simulateRPM(ctx, h, subset)
	}
	args := append(slices.Clip(c.args), "--simulate")
	out, err := output(ctx, h, slices.Concat(args, subset)...)
	if exit, ran := errors.AsType[*host.ExitError](err); ran {
		// Simulate again without operands. If apt fails then too, the cause is the state of the host, and that is an error.
		// Otherwise hostErr is nil, and the refusal is only a conflict of this subset.
		hostErr := cli.Hint(run(ctx, h, args...), "on "+h.Name()+": apt-get --fix-broken install   # then repeat the command")
		return "apt refuses the rollback: " + tail(exit), hostErr
	}
	// apt prints a line for each package that it would install, remove or purge, such as "Purg runc [1.1.5]".
	var others []string
	for line := range strings.Lines(out) {
		f := strings.Fields(line)
		if len(f) < 2 || !slices.Contains([]string{"Inst", "Remv", "Purg"}, f[0]) {
			continue
		}
		ours := slices.ContainsFunc(all, func(operand string) bool { return packageName(operand) == f[1] })
		wrongKind := (f[0] == "Inst") != (c.verb == "install")
		if !ours || wrongKind {
			others = append(others, f[1])
		}
	}
	if len(others) > 0 {
		conflict = "the rollback would also remove or change " + strings.Join(others, ", ")
	}
	return conflict, err
}

// simulateRPM reports a conflict if a package outside subset requires a package of subset.
func simulateRPM(ctx context.Context, h host.Host, subset []string) (conflict string, err error) {
	err = run(ctx, h, append([]string{"env", "LC_ALL=C", "rpm", "--erase", "--test", "--allmatches", "--"}, subset...)...)
	if exit, ran := errors.AsType[*host.ExitError](err); ran && strings.Contains(tail(exit), " is needed by ") {
		return tail(exit), nil
	}
	return "", err
}

// tail returns the last lines of a failed command on one line.
func tail(exit *host.ExitError) string {
	return strings.Join(strings.Fields(strings.Join(exit.Tail[max(0, len(exit.Tail)-3):], " ")), " ")
}

// output runs a command whose output may list every package of a host.
func output(ctx context.Context, h host.Host, args ...string) (string, error) {
	out, err := h.Run(ctx, host.Command{Args: args, Limit: 8 << 20})
	return out.Stdout, err
}

package journal

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
)

// packageCommand is a stored rollback command that removes or downgrades packages. Such a command may be months old,
// and apt and dnf also remove every package that has come to depend on its operands. So the command is simulated
// first, and runs only for the operands that no other package needs.
type packageCommand struct {
	program, verb string
	args          []string // up to the operands
	operands      []string // NAME, or NAME=VERSION for a downgrade
}

// parsePackageCommand recognises the commands that package action stores, in all releases. "dnf install" is not among
// them, because it removes nothing without --allowerasing.
func parsePackageCommand(args []string) (packageCommand, bool) {
	for _, c := range []packageCommand{
		{program: "apt-get", verb: "purge"}, {program: "apt-get", verb: "install"}, {program: "dpkg", verb: "--"}, {program: "dnf", verb: "remove"},
	} {
		if i := slices.Index(args, c.verb); i > 0 && slices.Contains(args[:i], c.program) {
			c.args, c.operands = slices.Clone(args[:i+1]), slices.Clone(args[i+1:])
			if c.program == "apt-get" {
				c.args = slices.Insert(c.args, i, "-o", noAutoRemove)
			}
			return c, true
		}
	}
	return packageCommand{}, false
}

// noAutoRemove overrides a host's apt.conf, which could make apt remove unrelated packages too.
const noAutoRemove = "APT::Get::AutomaticRemove=false"

// run rolls back as many operands as possible, and warns of the others. title is the name of the saved state.
func (c packageCommand) run(ctx context.Context, h host.Host, title string, warn func(string)) error {
	kept := map[string]string{} // the reason for each operand that stays
	installed, simulate := c.installedDebs, c.simulateApt
	if c.program == "dnf" {
		installed, simulate = c.installedRPMs, simulateRPM
	}
	operands, err := installed(ctx, h)
	if err != nil || len(operands) == 0 {
		return err
	}
	// A program can use containerd without a package that depends on containerd.
	if i := slices.IndexFunc(operands, func(name string) bool { return strings.TrimSuffix(name, ".io") == "containerd" }); i >= 0 {
		use, err := readContainerdUse(ctx, h)
		if err != nil {
			return err
		}
		if use.other != "" {
			kept[operands[i]] = use.other
			operands = slices.Delete(operands, i, i+1)
		}
	}
	if requested, ok := strings.CutPrefix(title, "packages "); ok && c.verb == "purge" {
		manual, err := output(ctx, h, "apt-mark", "showmanual")
		if err != nil {
			return err
		}
		for name := range strings.FieldsSeq(manual) {
			if i := slices.Index(operands, name); i >= 0 && !slices.Contains(strings.Fields(requested), name) {
				operands, kept[name] = slices.Delete(operands, i, i+1), "it is marked as manually installed"
			}
		}
	}
	safe, err := safeSubset(operands, kept, func(subset []string) (string, error) { return simulate(ctx, h, subset, operands) })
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

// safeSubset returns operands for which simulate, given all of them together, finds no conflict. It adds the
// conflicts of the other operands to kept.
func safeSubset(operands []string, kept map[string]string, simulate func([]string) (conflict string, err error)) (safe []string, err error) {
	if len(operands) == 0 {
		return nil, nil
	}
	if conflict, err := simulate(operands); err != nil || conflict == "" {
		return operands, err
	}
	// An operand can become safe once the operands that depend on it are in the subset.
	for size := -1; size < len(safe); {
		size = len(safe)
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
			}
		}
	}
	return safe, nil
}

func packageName(operand string) string {
	name, _, _ := strings.Cut(operand, "=")
	return name
}

// installedDebs returns the operands whose packages are installed, also in part.
func (c packageCommand) installedDebs(ctx context.Context, h host.Host) ([]string, error) {
	out, err := output(ctx, h, "dpkg-query", "-W", "-f", "${Package} ${Version} ${db:Status-Status}\n")
	installed := map[string]bool{}
	for line := range strings.Lines(out) {
		if f := strings.Fields(line); len(f) == 3 && f[2] != "config-files" && f[2] != "not-installed" {
			installed[f[0]] = true
		}
	}
	return slices.DeleteFunc(c.operands, func(operand string) bool {
		name, _, _ := strings.Cut(packageName(operand), ":") // the architecture follows the colon
		return !installed[name]
	}), err
}

// simulateApt reports a conflict if rolling back subset would change a package that is not in all.
func (c packageCommand) simulateApt(ctx context.Context, h host.Host, subset, all []string) (conflict string, err error) {
	verb := "purge"
	if c.verb == "install" {
		verb = c.verb
	}
	args := []string{"apt-get", "--simulate", "-y", "-o", noAutoRemove, "--no-install-recommends", "--allow-downgrades", "--allow-change-held-packages", verb}
	out, err := output(ctx, h, slices.Concat(args, subset)...)
	if exit, ran := errors.AsType[*host.ExitError](err); ran {
		// If apt also fails without operands, the cause is the state of the host.
		return "apt refuses the rollback: " + tail(exit), cli.Hint(run(ctx, h, args...), "on "+h.Name()+": apt-get --fix-broken install   # then repeat the command")
	}
	var others []string
	for line := range strings.Lines(out) {
		f := strings.Fields(line)
		if len(f) < 2 || !slices.Contains([]string{"Inst", "Remv", "Purg"}, f[0]) {
			continue
		}
		ours := slices.ContainsFunc(all, func(operand string) bool { return packageName(operand) == f[1] })
		if !ours || (f[0] == "Inst") != (verb == "install") {
			others = append(others, f[1])
		}
	}
	if len(others) > 0 {
		conflict = "the rollback would also remove or change " + strings.Join(others, ", ")
	}
	return conflict, err
}

// installedRPMs returns the installed packages among the operands. The operand containerd also stands for Docker's
// package containerd.io, which provides it.
func (c packageCommand) installedRPMs(ctx context.Context, h host.Host) ([]string, error) {
	out, err := output(ctx, h, "rpm", "-qa", "--qf", `%{NAME}\n`)
	names := slices.Compact(slices.Sorted(strings.FieldsSeq(out)))
	return slices.DeleteFunc(names, func(name string) bool { return !slices.Contains(c.operands, strings.TrimSuffix(name, ".io")) }), err
}

// simulateRPM reports a conflict if a package outside subset requires a package of subset.
func simulateRPM(ctx context.Context, h host.Host, subset, _ []string) (conflict string, err error) {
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

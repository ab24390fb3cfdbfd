package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/bundle"
	"github.com/planetmesh/planetmesh/kubeinit/internal/containerd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/steps"
)

// supply is where the programs of a cluster come from.
type supply struct {
	inv    *inventory.Inventory
	hosts  map[string]host.Host
	bundle *bundle.Bundle // nil unless it is the source
}

// newSupply opens the bundle, if the inventory names one, and verifies all of it.
func newSupply(inv *inventory.Inventory, hosts map[string]host.Host) (*supply, error) {
	s := &supply{inv: inv, hosts: hosts}
	c := &inv.Cluster
	if c.Source != inventory.SourceBundle {
		return s, nil
	}
	var err error
	if s.bundle, err = bundle.Open(c.Bundle); err != nil {
		return nil, cli.Faults(cli.Hint(fmt.Errorf("cluster.bundle of the inventory: %w", err), "kubeinit bundle create --out "+c.Bundle))
	}
	if has := strings.TrimPrefix(s.bundle.Kubernetes, "v"); has != c.Version && !strings.HasPrefix(has, c.Version+".") {
		return nil, cli.Faults(cli.Hint(
			fmt.Errorf("cluster.bundle of the inventory: bundle %s has Kubernetes %s, and cluster.version is %s", c.Bundle, has, c.Version),
			"make another bundle, or correct version: in the inventory"))
	}
	return s, nil
}

// machines are what uname -m calls the processors, by their names in Go.
var machines = map[string]string{"amd64": "x86_64", "arm64": "aarch64", "ppc64le": "ppc64le", "s390x": "s390x", "riscv64": "riscv64"}

// bundleFaults are what is wrong with the bundle, if the inventory names one, and
// what it lacks for the hosts that there are.
func bundleFaults(inv *inventory.Inventory, r *preflight.Report) []preflight.Fault {
	s, err := newSupply(inv, nil)
	if err != nil {
		return []preflight.Fault{{ID: "bundle-unfit", Severity: preflight.SeverityFault, Text: err.Error(), Cure: hint(err)}}
	}
	return s.faults(r)
}

// hint is what an error says that is to be done; empty if it does not.
func hint(err error) string {
	for ; err != nil; err = errors.Unwrap(err) {
		if e, ok := err.(*cli.Error); ok && e.Hint != "" {
			return e.Hint
		}
	}
	return ""
}

// faults are what the bundle lacks for the hosts that there are.
func (s *supply) faults(r *preflight.Report) []preflight.Fault {
	if s.bundle == nil {
		return nil
	}
	var faults []preflight.Fault
	say := func(id string, h *inventory.Host, text, cure string) {
		faults = append(faults, preflight.Fault{ID: id, Severity: preflight.SeverityFault, Hosts: []string{h.Name}, Text: h.Name + " " + text, Cure: cure})
	}
	for _, h := range s.inv.Nodes() {
		hr := r.Host(h.Name)
		if hr == nil || hr.Facts == nil {
			continue
		}
		if want, known := machines[s.bundle.Arch]; known && hr.Facts.Arch != want {
			say("bundle-unfit", h, fmt.Sprintf("has CPU architecture %s, but bundle %s is for %s", hr.Facts.Arch, s.inv.Cluster.Bundle, want),
				"kubeinit bundle create --arch ...   # for that architecture")
			continue
		}
		for _, name := range []string{"containerd", "runc"} {
			if _, there := hr.Facts.Versions[name]; !there && !s.brings(name) {
				say("package-missing", h, fmt.Sprintf("has no %s, and neither has bundle %s", name, s.inv.Cluster.Bundle),
					"kubeinit bundle create --deb ...   # with its package, or install it on "+h.Name)
			}
		}
	}
	return faults
}

// brings says whether the bundle has a program, or a package that is named like it.
func (s *supply) brings(name string) bool {
	runtime := s.inv.Cluster.Containerd.Mode != inventory.ContainerdExisting
	if _, ok := s.bundle.Find(bundle.Binary, name); ok && runtime {
		return true
	}
	return s.debVersion(name) != ""
}

// debVersion is the version of a package of the bundle, without its epoch; empty if
// there is none. dpkg writes the colon of an epoch as %3a in the names of files.
func (s *supply) debVersion(name string) string {
	for _, f := range s.bundle.Of(bundle.Deb) {
		if rest, ok := strings.CutPrefix(f.Name(), name+"_"); ok {
			version, _, _ := strings.Cut(rest, "_")
			_, after, epoch := strings.Cut(version, "%3a")
			if epoch {
				return after
			}
			return version
		}
	}
	return ""
}

// offered is the version of Kubernetes that the source has, as far as it decides
// that; empty if something else does.
func (s *supply) offered(ctx context.Context, earlier *plan.Decisions) (string, error) {
	switch c := s.inv.Cluster; {
	case s.bundle != nil:
		return strings.TrimPrefix(s.bundle.Kubernetes, "v"), nil
	case c.Source != inventory.SourceAPT || earlier != nil || strings.Count(c.Version, ".") > 1:
		return "", nil
	}
	first := planes(s.inv, s.hosts)[0].Name()
	out, err := s.hosts[first].Run(ctx, host.Command{Args: []string{"apt-cache", "madison", "kubeadm"}})
	if err != nil {
		return "", err
	}
	if v := newest(out.Stdout, s.inv.Cluster.Version); v != "" {
		return v, nil
	}
	return "", cli.Faults(cli.Hint(fmt.Errorf("%s: no configured apt repository has packages of Kubernetes %s", first, s.inv.Cluster.Version),
		"add the repository to each node and run apt-get update there, or write version: with its patch into the inventory"))
}

// newest is the newest patch of a minor version that apt-cache madison lists, whose
// lines are "kubeadm | 1.37.2-1.1 | https://...".
func newest(list, minor string) string {
	best := -1
	for line := range strings.Lines(list) {
		f := strings.Split(line, "|")
		if len(f) < 3 {
			continue
		}
		version, _, _ := strings.Cut(strings.TrimSpace(f[1]), "-")
		patch, ok := strings.CutPrefix(version, minor+".")
		if n, err := strconv.Atoi(patch); ok && err == nil {
			best = max(best, n)
		}
	}
	if best < 0 {
		return ""
	}
	return minor + "." + strconv.Itoa(best)
}

// runtimes finds the version of containerd that each node has, or will have, and where
// its name servers stand.
func (s *supply) runtimes(ctx context.Context, r *preflight.Report, in *steps.Input) error {
	in.Bundle, in.Containerd, in.NoContainerd, in.ResolvConf = s.bundle, map[string]containerd.Version{}, map[string]bool{}, map[string]string{}
	in.AcceptRA = map[string]map[string]string{}
	var errs []error
	for _, h := range s.inv.Nodes() {
		hr := r.Host(h.Name)
		if hr == nil || hr.Facts == nil {
			continue
		}
		in.ResolvConf[h.Name], in.AcceptRA[h.Name] = hr.Facts.ResolvConf(), hr.Facts.AcceptRA()
		text := hr.Facts.Versions["containerd"]
		if text == "" {
			in.NoContainerd[h.Name] = true
			var err error
			if text, err = s.runtime(ctx, h.Name); err != nil {
				errs = append(errs, err)
				continue
			}
		}
		v, err := containerd.ParseVersion("containerd github.com/containerd/containerd " + text)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", h.Name, err))
			continue
		}
		in.Containerd[h.Name] = v
	}
	return errors.Join(errs...)
}

// runtime is the version of the containerd that a node will get.
func (s *supply) runtime(ctx context.Context, name string) (string, error) {
	switch {
	case s.bundle != nil && s.debVersion("containerd") != "": // packages are installed first
		return s.debVersion("containerd"), nil
	case s.bundle != nil && s.bundle.Containerd != "":
		return s.bundle.Containerd, nil
	case s.inv.Cluster.Source != inventory.SourceAPT:
		return "", cli.Hint(fmt.Errorf("%s: has no containerd", name), "install it there, or use a bundle that includes it")
	}
	out, err := s.hosts[name].Run(ctx, host.Command{Args: []string{"apt-cache", "policy", "containerd"}})
	if err != nil {
		return "", err
	}
	for line := range strings.Lines(out.Stdout) {
		version, ok := strings.CutPrefix(strings.TrimSpace(line), "Candidate: ")
		if _, after, epoch := strings.Cut(version, ":"); epoch {
			version = after
		}
		if ok && version != "(none)" {
			return cmp.Or(version, "none"), nil
		}
	}
	return "", cli.Hint(fmt.Errorf("%s: has no containerd, and no configured apt repository offers it", name), "apt-get update on "+name+", or install containerd there")
}

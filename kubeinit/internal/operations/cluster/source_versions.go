package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/bundle"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/containerd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/needs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// offered returns the exact Kubernetes version that the source provides, or "" if the source does not determine the version.
// The inventory may name only a minor version, such as 1.34. The patch version is then that of the bundle, or the newest
// that the repositories have. earlier are the cluster's decisions, or nil. Repositories are asked only if earlier is nil,
// because an installed cluster keeps its version.
func (s *packageSource) offered(ctx context.Context, earlier *plan.Decisions) (string, error) {
	switch c := s.inv.Cluster; {
	case s.bundle != nil:
		return strings.TrimPrefix(s.bundle.Kubernetes, "v"), nil
	case !c.Source.Packaged() || earlier != nil:
		return "", nil
	case c.PackageRepository != "":
		return s.newestPublished(ctx)
	case strings.Count(c.Version, ".") > 1: // the inventory names the patch version
		return "", nil
	}
	return s.newestOnControlPlane(ctx)
}

// newestOnControlPlane returns the newest patch release of the inventory's minor version that the repositories of the first
// control plane offer.
func (s *packageSource) newestOnControlPlane(ctx context.Context) (string, error) {
	first := controlPlanes(s.inv, s.hosts)[0].Name()
	minor := s.inv.Cluster.Version + "."
	versions, err := s.availableVersions(ctx, first, "kubeadm", minor)
	best := -1 // the highest patch number so far
	for _, v := range versions {
		patch, _, _ := strings.Cut(strings.TrimPrefix(v, minor), "-")
		if n, err := strconv.Atoi(patch); err == nil {
			best = max(best, n)
		}
	}
	if err != nil || best >= 0 {
		return minor + strconv.Itoa(best), err
	}
	return "", cli.Faults(cli.Hint(fmt.Errorf("%s: no configured repository has packages of Kubernetes %s", first, s.inv.Cluster.Version),
		"set packageRepository: https://pkgs.k8s.io under cluster: in the inventory, or add the repository to each node and run apt-get update there"))
}

func (s *packageSource) repository() bundle.Repository {
	return bundle.Repository{Base: s.inv.Cluster.PackageRepository, Minor: s.inv.MinorVersion(), Client: s.client}
}

const repositoryHint = "check version: and packageRepository: in the inventory; this workstation must reach the repository too"

// newestPublished returns the newest version in the inventory's package repository that matches cluster.version.
func (s *packageSource) newestPublished(ctx context.Context) (string, error) {
	r, want := s.repository(), s.inv.Cluster.Version
	patches, err := r.Patches(ctx)
	if err != nil {
		return "", cli.Hint(err, repositoryHint)
	}
	slices.Sort(patches)
	for _, patch := range slices.Backward(patches) {
		if v := fmt.Sprintf("1.%d.%d", r.Minor, patch); v == want || strings.HasPrefix(v, want+".") {
			return v, nil
		}
	}
	return "", cli.Faults(cli.Hint(fmt.Errorf("%s has no packages of Kubernetes %s", r.URL(false), want), repositoryHint))
}

// freshMadison runs "apt-cache madison $1" with package lists that it downloads to a temporary directory. A new machine has
// no package lists, and planning must not change the machine.
const freshMadison = `d=$(mktemp -d) || exit; trap 'rm -rf "$d"' EXIT; chmod 755 "$d"; mkdir "$d/partial"
o="-o Dir::State::Lists=$d -o Dir::Cache::pkgcache= -o Dir::Cache::srcpkgcache="
apt-get -qq $o update >&2; apt-cache $o madison "$1"`

// availableVersions lists the versions of pkg that the repositories of the named host offer, and that begin with prefix.
// The versions have no epochs. With apt, fresh package lists are downloaded only if the host's own lists have no match.
func (s *packageSource) availableVersions(ctx context.Context, name, pkg, prefix string) ([]string, error) {
	// Lines are "kubeadm | 1.37.2-1.1 | https://...".
	queries := [][]string{{"apt-cache", "madison", pkg}, {"sh", "-c", freshMadison, "kubeinit", pkg}}
	if s.rpm[name] {
		queries = [][]string{{"dnf", "-q", "-y", "--disableexcludes=all", "repoquery", "--qf", `%{name} | %{version}-%{release} |\n`, pkg, pkg + ".io"}}
	}
	var versions []string
	for _, args := range queries {
		out, err := s.hosts[name].Run(ctx, host.Command{Args: args, Env: s.inv.ProxyEnv(s.inv.Host(name))})
		if err != nil {
			return nil, err
		}
		for line := range strings.Lines(out.Stdout) {
			fields := strings.Split(line, "|")
			if len(fields) < 3 {
				continue
			}
			if v := strings.TrimSpace(withoutEpoch(fields[1])); strings.HasPrefix(v, prefix) {
				versions = append(versions, v)
			}
		}
		if len(versions) > 0 {
			break
		}
	}
	return versions, nil
}

// withoutEpoch removes the epoch from a package version: "1:2.0" becomes "2.0". It leaves a version without an epoch unchanged.
func withoutEpoch(version string) string { return version[strings.IndexByte(version, ':')+1:] }

// offeredContainerd returns the version of containerd that the source would install on the named node.
func (s *packageSource) offeredContainerd(ctx context.Context, name string) (string, error) {
	switch {
	// A Debian package in the bundle takes precedence over the bundle's binary, because packages are installed first.
	case s.bundle != nil && !s.rpm[name] && s.debVersion(debsOf["containerd"]...) != "":
		return s.debVersion(debsOf["containerd"]...), nil
	case s.bundle != nil && s.bundle.Containerd != "":
		return s.bundle.Containerd, nil
	case !s.inv.Cluster.Source.Packaged():
		return "", cli.Hint(fmt.Errorf("%s: has no containerd", name), "install it there, or use a bundle that includes it")
	}
	if !s.rpm[name] { // apt's candidate respects pinning, so it takes precedence over the newest version
		out, err := s.hosts[name].Run(ctx, host.Command{Args: []string{"apt-cache", "policy", "containerd"}, Env: []string{"LC_ALL=C"}})
		if err != nil {
			return "", err
		}
		for line := range strings.Lines(out.Stdout) {
			if version, ok := strings.CutPrefix(strings.TrimSpace(line), "Candidate: "); ok && version != "(none)" {
				return withoutEpoch(version), nil
			}
		}
	}
	versions, err := s.availableVersions(ctx, name, "containerd", "")
	switch {
	case err != nil:
		return "", err
	case len(versions) > 0:
		return slices.MaxFunc(versions, func(a, b string) int {
			if needs.Older(a, b) {
				return -1
			}
			if needs.Older(b, a) {
				return 1
			}
			return 0
		}), nil
	case s.rpm[name]:
		return "", cli.Hint(fmt.Errorf("%s: has no containerd, and no configured repository offers it", name),
			"on "+name+": curl -fo /etc/yum.repos.d/docker-ce.repo https://download.docker.com/linux/rhel/docker-ce.repo")
	}
	return "", cli.Hint(fmt.Errorf("%s: has no containerd, and no configured apt repository offers it", name), "apt-get update on "+name+" shows why; or install containerd there")
}

// checkInstallable refuses an upgrade if the repositories of a node have no packages of the version. The upgrade would
// otherwise stop halfway, at that node. done reports whether a node needs no packages. The inventory's own packageRepository
// is not checked here, because newestPublished has found the version there.
func (s *packageSource) checkInstallable(ctx context.Context, version string, done func(node string) bool) error {
	if c := s.inv.Cluster; !c.Source.Packaged() || c.PackageRepository != "" {
		return nil
	}
	failed := map[string]error{}
	eachHost(s.inv, len(s.inv.Hosts), func(h *inventory.Host) error {
		if !h.IsNode() || done(h.Name) {
			return nil
		}
		versions, err := s.availableVersions(ctx, h.Name, "kubelet", version+"-")
		if err == nil && len(versions) == 0 {
			err = cli.Hint(fmt.Errorf("%s: no configured repository has packages of Kubernetes %s", h.Name, version),
				"set packageRepository: https://pkgs.k8s.io under cluster: in the inventory, or add the repository of that minor version to each node")
		}
		return err
	}, failed)
	var errs []error
	for _, h := range s.inv.Hosts {
		errs = append(errs, failed[h.Name])
	}
	return errors.Join(errs...)
}

// runtimeUpgrades finds the nodes whose containerd is too old for Kubernetes 1.minor, and returns the version that
// the source offers to each of these nodes. It also records that version in in.Containerd. It fails for a node on which
// kubeinit does not manage containerd, or for which the source has no version that is new enough.
func (s *packageSource) runtimeUpgrades(ctx context.Context, in *steps.Input, minor int) (map[string]string, error) {
	out := map[string]string{}
	var errs []error
	for _, h := range s.inv.Nodes() {
		if in.Skipped[h.Name] {
			continue
		}
		tooOld := containerd.Supported(minor, in.Containerd[h.Name]) // an error, or nil if containerd is supported
		if tooOld == nil {
			continue
		}
		refuse := func(err error) {
			errs = append(errs, cli.Hint(fmt.Errorf("%s: %w", h.Name, err), "install a newer containerd there first, one host after another"))
		}
		if s.inv.ContainerdMode(h) == inventory.ContainerdExisting || s.inv.Cluster.Source == inventory.SourcePreinstalled {
			refuse(tooOld)
			continue
		}
		text, err := s.offeredContainerd(ctx, h.Name)
		if err != nil {
			refuse(errors.Join(tooOld, err))
			continue
		}
		// ParseVersion expects the whole output of "containerd --version".
		v, err := containerd.ParseVersion("containerd github.com/containerd/containerd " + text)
		if err == nil {
			err = containerd.Supported(minor, v)
		}
		if err != nil {
			refuse(fmt.Errorf("source %s has no newer one: %w", s.inv.Cluster.Source, err))
			continue
		}
		out[h.Name] = text
		in.Containerd[h.Name] = v
	}
	return out, errors.Join(errs...)
}

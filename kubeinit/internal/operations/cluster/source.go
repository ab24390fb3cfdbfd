package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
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
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// packageSource knows where the nodes get Kubernetes, containerd and the other programs: from a bundle, which is an offline
// archive, or from package repositories. It says which versions the source offers, and what the source lacks.
type packageSource struct {
	inv     *inventory.Inventory
	hosts   map[string]host.Host
	bundle  *bundle.Bundle  // nil unless the source is a bundle whose file exists
	missing error           // set if the bundle's file does not exist, which matters only to a node that has not joined
	rpm     map[string]bool // by host name: whether the host uses dnf; set by recordPackageManagers
	client  *http.Client    // for the package repository; nil for the default
}

// newPackageSource opens the bundle, if the inventory names one, and verifies all of it.
func newPackageSource(inv *inventory.Inventory, hosts map[string]host.Host) (*packageSource, error) {
	s := &packageSource{inv: inv, hosts: hosts}
	c := &inv.Cluster
	if c.Source != inventory.SourceBundle {
		return s, nil
	}
	var err error
	if s.bundle, err = bundle.Open(c.Bundle); err != nil {
		return nil, cli.Faults(cli.Hint(fmt.Errorf("cluster.bundle of the inventory: %w", err), "kubeinit bundle create --out "+c.Bundle))
	}
	// cluster.version may lack the patch number.
	if has := strings.TrimPrefix(s.bundle.Kubernetes, "v"); has != c.Version && !strings.HasPrefix(has, c.Version+".") {
		return nil, cli.Faults(cli.Hint(
			fmt.Errorf("cluster.bundle of the inventory: bundle %s has Kubernetes %s, and cluster.version is %s", c.Bundle, has, c.Version),
			"make another bundle, or correct version: in the inventory"))
	}
	return s, nil
}

// optionalPackageSource is newPackageSource for the runs that may install nothing. It accepts that the bundle's file does not
// exist. The method findings then reports whether a node needs that file.
func optionalPackageSource(inv *inventory.Inventory, hosts map[string]host.Host) (*packageSource, error) {
	s, err := newPackageSource(inv, hosts)
	if errors.Is(err, fs.ErrNotExist) {
		return &packageSource{inv: inv, hosts: hosts, missing: err}, nil
	}
	return s, err
}

// missingBundle returns the finding that the bundle's file does not exist. The finding is an error if a node has not joined
// yet. Otherwise it is a warning, because the nodes keep their programs and images.
func (s *packageSource) missingBundle(r *preflight.Report) preflight.Finding {
	f := preflight.Finding{ID: "bundle-unfit", Severity: preflight.SeverityError, Text: s.missing.Error(), Fix: hintOf(s.missing)}
	for _, h := range s.inv.Nodes() {
		if hr := r.Host(h.Name); hr != nil && hr.Facts != nil && !hr.Facts.Member {
			f.Hosts = append(f.Hosts, h.Name)
		}
	}
	if len(f.Hosts) == 0 {
		f.Severity = preflight.SeverityWarning
		f.Text += ", so the programs and images of the nodes are not compared with the bundle"
	}
	return f
}

// unameMachines maps GOARCH values to the output of uname -m.
var unameMachines = map[string]string{"amd64": "x86_64", "arm64": "aarch64", "ppc64le": "ppc64le", "s390x": "s390x", "riscv64": "riscv64"}

// bundleFindings checks that the inventory's bundle, if there is a bundle, is intact and has all that the hosts
// need.
func bundleFindings(inv *inventory.Inventory, r *preflight.Report) []preflight.Finding {
	s, err := optionalPackageSource(inv, nil)
	if err != nil {
		return []preflight.Finding{{ID: "bundle-unfit", Severity: preflight.SeverityError, Text: err.Error(), Fix: hintOf(err)}}
	}
	return s.findings(r)
}

// recordPackageManagers records in s.rpm which hosts use dnf.
func (s *packageSource) recordPackageManagers(r *preflight.Report) {
	s.rpm = map[string]bool{}
	for _, h := range r.Hosts {
		if h.Facts != nil {
			s.rpm[h.Name] = h.Facts.RPM()
		}
	}
}

// hintOf returns the fix that an error names, or "".
func hintOf(err error) string {
	for ; err != nil; err = errors.Unwrap(err) {
		if e, ok := err.(*cli.Error); ok && e.Hint != "" {
			return e.Hint
		}
	}
	return ""
}

// findings reports a missing bundle, the nodes with another CPU architecture than the bundle's, and the programs that both a
// node and the bundle lack. It also records which hosts use dnf.
func (s *packageSource) findings(r *preflight.Report) []preflight.Finding {
	s.recordPackageManagers(r)
	if s.missing != nil {
		return []preflight.Finding{s.missingBundle(r)}
	}
	if s.bundle == nil {
		return nil
	}
	var findings []preflight.Finding
	addError := func(id string, h *inventory.Host, text, fix string) {
		findings = append(findings, preflight.Finding{
			ID: id, Severity: preflight.SeverityError, Hosts: []string{h.Name}, Text: h.Name + " " + text, Fix: fix,
		})
	}
	for _, h := range s.inv.Nodes() {
		hr := r.Host(h.Name)
		if hr == nil || hr.Facts == nil {
			continue
		}
		if want, known := unameMachines[s.bundle.Arch]; known && hr.Facts.Arch != want {
			addError("bundle-unfit", h, fmt.Sprintf("has CPU architecture %s, but bundle %s is for %s", hr.Facts.Arch, s.inv.Cluster.Bundle, want),
				"kubeinit bundle create --arch ...   # for that architecture")
			continue
		}
		programs := []string{"containerd", "runc"}
		if s.inv.Cluster.CNI.Mode == inventory.CNIRoutes {
			programs = append(programs, "nft")
			missing := slices.DeleteFunc(slices.Clone(hr.Facts.MissingPlugins), func(name string) bool {
				_, asFile := s.bundle.Find(bundle.Plugin, name)
				asPackage := !hr.Facts.RPM() && s.debVersion("kubernetes-cni") != ""
				return asFile || asPackage
			})
			if len(missing) > 0 {
				addError("package-missing", h,
					fmt.Sprintf("lacks the CNI plug-ins %s, and so does bundle %s", strings.Join(missing, ", "), s.inv.Cluster.Bundle),
					"kubeinit bundle create --binaries DIR ...   # with the plug-ins in DIR/cni")
			}
		}
		for _, name := range programs {
			if _, installed := hr.Facts.Versions[name]; !installed && !s.bundleHas(h, hr.Facts, name) {
				addError("package-missing", h, fmt.Sprintf("has no %s, and neither has bundle %s", name, s.inv.Cluster.Bundle),
					"kubeinit bundle create --deb ...   # with its package, or install it on "+h.Name)
			}
		}
	}
	return findings
}

// debsOf are the Debian packages that contain a program. containerd.io is Docker's.
var debsOf = map[string][]string{"containerd": {"containerd", "containerd.io"}, "runc": {"runc", "containerd.io"}, "nft": {"nftables"}}

// bundleHas reports whether the bundle has the named program for a host, as a binary or in a Debian package.
func (s *packageSource) bundleHas(h *inventory.Host, f *facts.Facts, name string) bool {
	if _, ok := s.bundle.Find(bundle.Binary, name); ok && s.inv.ContainerdMode(h) != inventory.ContainerdExisting {
		return true
	}
	return !f.RPM() && s.debVersion(debsOf[name]...) != ""
}

// debVersion returns the version, without the epoch, of the bundle's first Debian package that has one of the names. It returns
// "" if there is no such package. A file is called NAME_VERSION_ARCH.deb, and dpkg writes the colon of an epoch there as %3a.
func (s *packageSource) debVersion(names ...string) string {
	for _, f := range s.bundle.Of(bundle.Deb) {
		if name, rest, _ := strings.Cut(f.Name(), "_"); slices.Contains(names, name) {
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

// offered returns the Kubernetes version that the source provides, or "" if the source does not determine the version.
// earlier are the cluster's decisions, or nil. Repositories are asked only if the version is not decided yet.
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

// repositoryKeys downloads the signing keys of the inventory's package repository, if a node needs the repository in this run.
// The result has the key for RPM packages under true, and the key for Debian packages under false.
func (s *packageSource) repositoryKeys(ctx context.Context, r *preflight.Report, in *steps.Input) (map[bool][]byte, error) {
	keys := map[bool][]byte{}
	if s.inv.Cluster.PackageRepository == "" {
		return keys, nil
	}
	for _, h := range s.inv.Nodes() {
		rpm, known := s.rpm[h.Name]
		if !known || keys[rpm] != nil || in.Skipped[h.Name] {
			continue
		}
		if !s.lacksPackages(r.Host(h.Name).Facts, in) && steps.HasRepository(ctx, s.hosts[h.Name], s.repository(), rpm) {
			continue
		}
		key, err := s.repository().Key(ctx, rpm)
		if err != nil {
			return nil, cli.Hint(fmt.Errorf("%s needs the package repository: %w", h.Name, err), repositoryHint)
		}
		keys[rpm] = key
	}
	return keys, nil
}

// lacksPackages reports whether a run installs or upgrades a package on a node.
func (s *packageSource) lacksPackages(f *facts.Facts, in *steps.Input) bool {
	differs := func(program string) bool {
		return strings.TrimPrefix(f.Versions[program], "v") != in.Decisions.Versions.Kubernetes
	}
	_, hasNFT := f.Versions["nft"]
	lacksPlugins := len(f.MissingPlugins) > 0 && s.inv.Cluster.CNI.Mode == inventory.CNIRoutes
	return slices.ContainsFunc(steps.Programs, differs) || f.Versions["containerd"] == "" || !hasNFT || lacksPlugins
}

// fillInput sets the fields of in that depend on the source and on the nodes' facts: the bundle, the repository keys, each
// node's resolver file and accept_ra settings, the programs that it lacks, and the version of containerd that it has or will get.
func (s *packageSource) fillInput(ctx context.Context, r *preflight.Report, in *steps.Input) error {
	in.Bundle = s.bundle
	in.BundleMissing = s.missing != nil
	in.Containerd = map[string]semver.Version{}
	in.NoContainerd = map[string]bool{}
	in.ResolvConf = map[string]string{}
	s.recordPackageManagers(r)
	in.AcceptRA = map[string]map[string]string{}
	in.RPM = s.rpm
	in.NoNFT = map[string]bool{}
	in.NoPlugins = map[string]bool{}
	var keysErr error
	in.RepositoryKeys, keysErr = s.repositoryKeys(ctx, r, in)
	errs := []error{keysErr}
	for _, h := range s.inv.Nodes() {
		hr := r.Host(h.Name)
		if hr == nil || hr.Facts == nil {
			continue
		}
		in.ResolvConf[h.Name] = hr.Facts.ResolvConf()
		in.AcceptRA[h.Name] = hr.Facts.AcceptRA()
		_, hasNFT := hr.Facts.Versions["nft"]
		in.NoNFT[h.Name] = !hasNFT
		in.NoPlugins[h.Name] = len(hr.Facts.MissingPlugins) > 0
		text := hr.Facts.Versions["containerd"]
		if text == "" {
			in.NoContainerd[h.Name] = true
			var err error
			if text, err = s.offeredContainerd(ctx, h.Name); err != nil {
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

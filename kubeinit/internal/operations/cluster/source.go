package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/bundle"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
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
	f := preflight.Finding{ID: check.BundleUnfit, Severity: preflight.SeverityError, Text: s.missing.Error(), Fix: hintOf(s.missing)}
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

// bundleFindings checks that the inventory's bundle, if there is a bundle, is intact and has all that the hosts need.
func bundleFindings(inv *inventory.Inventory, r *preflight.Report) []preflight.Finding {
	s, err := optionalPackageSource(inv, nil) // the findings need no connection to a host
	if err != nil {
		return []preflight.Finding{{ID: check.BundleUnfit, Severity: preflight.SeverityError, Text: err.Error(), Fix: hintOf(err)}}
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
	addError := func(id check.Check, h *inventory.Host, text, fix string) {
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
			addError(check.BundleUnfit, h,
				fmt.Sprintf("has CPU architecture %s, but bundle %s is for %s", hr.Facts.Arch, s.inv.Cluster.Bundle, want),
				"kubeinit bundle create --arch ...   # for that architecture")
			continue
		}
		programs := []string{"containerd", "runc"}
		if s.inv.Cluster.CNI.Mode == inventory.CNIRoutes {
			programs = append(programs, "nft")
			// missing are the CNI plug-ins that the node lacks, and that the bundle has neither as a file nor in a package.
			missing := slices.DeleteFunc(slices.Clone(hr.Facts.MissingPlugins), func(name string) bool {
				_, asFile := s.bundle.Find(bundle.Plugin, name)
				asPackage := !hr.Facts.RPM() && s.debVersion("kubernetes-cni") != ""
				return asFile || asPackage
			})
			if len(missing) > 0 {
				addError(check.PackageMissing, h,
					fmt.Sprintf("lacks the CNI plug-ins %s, and so does bundle %s", strings.Join(missing, ", "), s.inv.Cluster.Bundle),
					"kubeinit bundle create --binaries DIR ...   # with the plug-ins in DIR/cni")
			}
		}
		for _, name := range programs {
			if _, installed := hr.Facts.Versions[name]; !installed && !s.bundleHas(h, hr.Facts, name) {
				addError(check.PackageMissing, h, fmt.Sprintf("has no %s, and neither has bundle %s", name, s.inv.Cluster.Bundle),
					"kubeinit bundle create --deb ...   # with its package, or install it on "+h.Name)
			}
		}
	}
	return findings
}

// debsOf are the Debian packages that contain a program. containerd.io is Docker's.
var debsOf = map[string][]string{"containerd": {"containerd", "containerd.io"}, "runc": {"runc", "containerd.io"}, "nft": {"nftables"}}

// bundleHas reports whether the bundle has the named program for a host, as a binary or in a Debian package. A binary does
// not count for a host that keeps its existing containerd, and a Debian package does not count for a host that uses dnf.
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

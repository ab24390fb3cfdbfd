package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/containerd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// repositoryKeys downloads the signing keys of the inventory's package repository, if a node needs the repository in this run.
// A node needs the repository if it lacks packages, or if the repository is not configured there yet.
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
// node's resolver file and accept_ra settings, the programs that it lacks, and the version and the configuration of its containerd.
func (s *packageSource) fillInput(ctx context.Context, r *preflight.Report, in *steps.Input) error {
	in.Bundle = s.bundle
	in.BundleMissing = s.missing != nil
	in.Containerd = map[string]semver.Version{}
	in.NoContainerd = map[string]bool{}
	in.ResolvConf = map[string]string{}
	s.recordPackageManagers(r)
	in.AcceptRA = map[string]map[string]string{}
	in.MeshInterface = map[string]string{}
	in.RPM = s.rpm
	in.NoNFT = map[string]bool{}
	in.NoPlugins = map[string]bool{}
	in.NotJoined = map[string]bool{}
	var keysErr, filesErr, policiesErr error
	in.QueuesConnections, policiesErr = steps.FindPolicyServices(ctx, s.inv, s.hosts)
	in.ContainerdFiles, filesErr = steps.FindContainerdFiles(ctx, s.inv, s.hosts)
	in.RepositoryKeys, keysErr = s.repositoryKeys(ctx, r, in)
	errs := []error{keysErr, filesErr, policiesErr}
	for _, h := range s.inv.Nodes() {
		hr := r.Host(h.Name)
		if hr == nil || hr.Facts == nil {
			continue
		}
		in.NotJoined[h.Name] = !hr.Facts.Member
		in.ResolvConf[h.Name] = hr.Facts.ResolvConf()
		in.AcceptRA[h.Name] = hr.Facts.AcceptRA()
		if m := hr.Facts.Mesh; m != nil {
			in.MeshInterface[h.Name] = m.Interface
		}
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
		// ParseVersion expects the whole output of "containerd --version".
		v, err := containerd.ParseVersion("containerd github.com/containerd/containerd " + text)
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", h.Name, err))
			continue
		}
		in.Containerd[h.Name] = v
	}
	return errors.Join(errs...)
}

//go:build linux

package kubelab

import (
	"context"
	"path/filepath"
)

// Release is another release, by its minor version such as "1.36", for a cluster that is to be upgraded. Its programs and
// images are on no machine: see [Assets.Program] and [Assets.WriteImage]. It may be called while the world runs.
func (a *Assets) Release(ctx context.Context, minor string) (*Assets, error) {
	r, err := findRelease(minor)
	if err != nil {
		return nil, err
	}
	source, err := sourceFolder(ctx, a.cache)
	if err != nil {
		return nil, err
	}
	other := &Assets{cache: a.cache, release: r, own: a.own, root: a.root}
	return other, other.prepareRelease(ctx, source)
}

// PolicyEngine builds the program of kube-network-policies, and returns its path.
func (a *Assets) PolicyEngine(ctx context.Context) (string, error) {
	source, err := sourceFolder(ctx, a.cache)
	if err != nil {
		return "", err
	}
	p := program{"netpol", "sigs.k8s.io/kube-network-policies/cmd/kube-network-policies/standard"}
	return filepath.Join(a.own, p.name), a.cache.build(ctx, filepath.Join(source, "mod", "netpol11"), p, "-s -w", a.own)
}

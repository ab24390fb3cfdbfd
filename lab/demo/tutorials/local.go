//go:build linux

package main

import (
	"context"
	"errors"
	"path/filepath"
	"runtime"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// localSteps are those of the first experiment. The laboratory has no internet for go install.
func localSteps() ([]step, error) {
	steps, err := readPage(localPage)
	if err != nil {
		return nil, err
	}
	return steps, adapt(steps, []replacement{{
		"go install github.com/planetmesh/planetmesh/kubeinit/planet@latest",
		`tar -xf "$DIST"/kubectl-planet_*_linux_` + runtime.GOARCH + ".tar.gz && mv bin/kubectl-planet bin/planet",
	}})
}

// followLocal follows the first experiment on a machine without a kubeconfig.
func followLocal(ctx context.Context, r *reader, dist string) error {
	steps, err := localSteps()
	if err != nil {
		return err
	}
	world, err := netlab.Start(ctx, netlab.Topology{Hosts: []netlab.HostSpec{{Name: "laptop"}}})
	if err != nil {
		return err
	}
	laptop := world.Host("laptop")
	r.pages++
	err = r.follow(ctx, steps, func(ctx context.Context, _, script string) (*netlab.Cmd, error) {
		c := laptop.Command(ctx, "sh", "-ec", script)
		c.Env = []string{"DIST=" + dist, "HOME=" + c.Dir, "PATH=" + c.Dir + "/bin:/usr/bin:/bin"}
		return c, nil
	}, func(name, content string) error {
		return laptop.WriteFile(filepath.Join(laptop.Dir(), name), []byte(content), 0o644)
	})
	return errors.Join(err, world.Close())
}

package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/planetmesh/planetmesh/lab/kubelab"
	"github.com/planetmesh/planetmesh/lab/meshlab"
)

// cluster is the reference deployment: three sites, HAProxy, three control planes, four workers.
type cluster struct{ world *kubelab.World }

// start builds the cluster with bin/meshd and bin/kubeinit. Call close also if it fails.
func (c *cluster) start(ctx context.Context) error {
	inventory, err := os.ReadFile("lab/demo/kube/inventory.yaml")
	if err != nil {
		return err
	}
	kubeinit, err := filepath.Abs("bin/kubeinit")
	if err != nil {
		return err
	}
	w, err := kubelab.Start(ctx, kubelab.Options{Containerd: kubelab.ContainerdConfigured, Meshd: "bin/meshd", Logf: func(format string, args ...any) { fmt.Printf(format+"\n", args...) }})
	if err != nil {
		return err
	}
	c.world = w
	inventory = w.Assets().Inventory(bytes.Replace(inventory, []byte("endpoint: proxy"), []byte("endpoint: haproxy"), 1))
	err = w.Operator().Net().WriteFile(filepath.Join(w.Operator().Home(), "cluster.yaml"), inventory, 0o644)
	for _, router := range w.Routers() {
		err = errors.Join(err, router.WriteFile(ctx, "/etc/meshd/meshd.yaml", []byte(meshlab.ImpairAllow), 0o644))
	}
	if err := errors.Join(err, w.StartMesh(ctx, "acme")); err != nil {
		return err
	}
	apply := w.Operator().Command(ctx, kubeinit, "apply", "-f", "cluster.yaml", "--yes")
	apply.Stdout, apply.Stderr = os.Stdout, os.Stderr
	if err := apply.Run(); err != nil {
		return fmt.Errorf("kubeinit apply: %w", err)
	}
	return nil
}

// do runs meshd on a gateway, or kubectl on a control plane.
func (c *cluster) do(ctx context.Context, stdin, command string) error {
	args := strings.Fields(command)
	host := map[string]string{"meshd": "gw10", "kubectl": "master01"}[args[0]]
	cmd := c.world.Host(host).Command(ctx, args...)
	cmd.Stdin = strings.NewReader(stdin)
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", command, err, output)
	}
	return nil
}

func (c *cluster) close() error {
	if c.world == nil {
		return nil
	}
	return c.world.Close()
}

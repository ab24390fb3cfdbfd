package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/planetmesh/planetmesh/internal/lab/kubelab"
	"github.com/planetmesh/planetmesh/internal/lab/meshlab"
)

// withLab builds the reference deployment for f: three sites, HAProxy, three control planes, four workers.
func withLab(ctx context.Context, f func(shell) error) (err error) {
	inventory, err := os.ReadFile("internal/lab/demo/kube/inventory.yaml")
	if err != nil {
		return err
	}
	kubeinit, err := filepath.Abs("bin/kubeinit")
	if err != nil {
		return err
	}
	w, err := kubelab.Start(ctx, kubelab.Options{Meshd: "bin/meshd", Logf: func(format string, args ...any) { fmt.Printf(format+"\n", args...) }})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, w.Close()) }()
	inventory = w.Assets().Inventory(bytes.Replace(inventory, []byte("endpoint: proxy"), []byte("endpoint: haproxy"), 1))
	err = w.Operator().Net().WriteFile(filepath.Join(w.Operator().Home(), "cluster.yaml"), inventory, 0o644)
	for _, router := range w.Routers() {
		err = errors.Join(err, router.WriteFile(ctx, "/etc/meshd/meshd.yaml", []byte(meshlab.ImpairAllow), 0o644))
	}
	if err := errors.Join(err, w.StartMesh(ctx, "planet")); err != nil {
		return err
	}
	apply := w.Operator().Command(ctx, kubeinit, "apply", "-f", "cluster.yaml", "--yes")
	apply.Stdout, apply.Stderr = os.Stdout, os.Stderr
	if err := apply.Run(); err != nil {
		return fmt.Errorf("kubeinit apply: %w", err)
	}
	return f(func(ctx context.Context, stdin string, args ...string) ([]byte, error) {
		c := w.Host(map[string]string{"meshd": "gw10", "kubectl": "master01"}[args[0]]).Command(ctx, args...)
		c.Stdin = strings.NewReader(stdin)
		return c.CombinedOutput()
	})
}

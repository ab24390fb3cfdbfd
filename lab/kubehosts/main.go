//go:build linux

// Kubehosts boots five fresh hosts of package kubelab, and runs a program as their operator. It needs root.
//
//	make native && go run ./lab/kubehosts bash
//
// The hosts are master01 to master03 at 192.168.10.101 to .103, and node01 and node02 at 192.168.20.101 and .102. The
// program starts in the operator's home directory, where cluster.yaml lists master01 and node01, and has the other hosts
// as comments. The PATH has kubeinit, kubectl and two helpers:
//
//	on ADDRESS COMMAND             runs a command as root over SSH
//	power off|on|reinstall HOST    does what needs access to the hardware
package main

import (
	"context"
	"errors"
	"flag"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/demo/harness/kubeharness"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

var (
	hosts = []string{"master01", "node01", "master02", "master03", "node02"}
	bin   = flag.String("bin", "bin", "directory with kubeinit and meshd")
)

// powerAddress is on the loopback interface of the operator's network namespace.
const powerAddress = "127.0.0.1:623"

func main() { harness.Main("hosts", run) }

func run(ctx context.Context, out io.Writer) error {
	if flag.NArg() == 0 {
		return errors.New("want a program, such as bash")
	}
	programs, err := filepath.Abs(*bin)
	if err != nil {
		return err
	}
	config := kubeharness.Config{Options: kubelab.Options{Hosts: hosts, Routed: true}}
	_, err = config.Run(ctx, out, func(ctx context.Context, world *kubelab.World) error {
		return operate(ctx, kubeharness.Shell{World: world, Out: out, Bin: programs, User: kubeharness.Operator})
	})
	return err
}

func operate(ctx context.Context, shell kubeharness.Shell) error {
	if err := writeFiles(shell); err != nil {
		return err
	}
	listener, err := shell.World.Operator().Net().Listen(ctx, "tcp", powerAddress)
	if err != nil {
		return err
	}
	server := &http.Server{Handler: powerHandler(shell.World), ReadHeaderTimeout: time.Minute}
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) })
	defer serving.Wait()
	c := shell.Command(ctx, flag.Args()...)
	c.Env = append(c.Env, "PLANETMESH_LAB=1")
	// The program has its own process group, and so cannot read from the terminal itself.
	input, err := c.StdinPipe()
	if err == nil {
		go func() { // ends with the input or with this process
			_, _ = io.Copy(input, os.Stdin)
			_ = input.Close()
		}()
		err = kubeharness.ShowCommand(shell.Out, shell.User, strings.Join(flag.Args(), " "), c)
	}
	return errors.Join(err, server.Close())
}

func writeFiles(shell kubeharness.Shell) error {
	world := shell.World
	operator := world.Operator()
	inventory := []byte(world.TutorialInventory(hosts[:2]...))
	for _, name := range hosts[2:] {
		inventory = append(inventory, "#"+world.TutorialHost(name)...)
	}
	errs := []error{shell.WriteFile("cluster.yaml", inventory)}
	for name, command := range map[string]string{
		"kubectl": "'" + world.Assets().Program("kubectl") + `' "$@"`,
		"on":      "ssh -F /dev/null -l root -i " + operator.KeyFile() + " -o UserKnownHostsFile=" + operator.KnownHostsFile() + ` "$@"`,
		"power":   `curl -sS --fail-with-body -X POST "http://` + powerAddress + `/$1/$2"`,
	} {
		errs = append(errs, operator.Net().WriteFile("bin/"+name, []byte("#!/bin/sh\nexec "+command+"\n"), 0o755))
	}
	return errors.Join(errs...)
}

func powerHandler(world *kubelab.World) http.Handler {
	routes := http.NewServeMux()
	for verb, do := range map[string]func(context.Context, string) error{
		"off":       func(ctx context.Context, name string) error { return world.Host(name).PowerOff(ctx) },
		"on":        func(ctx context.Context, name string) error { return world.Host(name).PowerOn(ctx) },
		"reinstall": world.Reinstall,
	} {
		routes.HandleFunc("POST /"+verb+"/{host}", func(w http.ResponseWriter, r *http.Request) {
			name := r.PathValue("host")
			if !slices.Contains(hosts, name) {
				http.Error(w, "the hosts are "+strings.Join(hosts, ", "), http.StatusNotFound)
			} else if err := do(r.Context(), name); err != nil {
				http.Error(w, err.Error(), http.StatusInternalServerError)
			}
		})
	}
	return routes
}

// Experiment runs examples/experiment against a cluster in the Kubernetes lab; this is make experiment.
//
//	go run ./internal/lab/experiment PROGRAM [ARGUMENT...]
//
// The example runs meshd and kubectl from its PATH, as it does on a real gateway. Here both are links to this program,
// which forwards each call over a Unix socket to the lab's host that has the real one. The cluster is built at the first
// call, so a wrong flag or a finished experiment costs no time.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/rpc"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"sync"
	"syscall"
)

// hosts names, for each forwarded program, the lab's host that runs it.
var hosts = map[string]string{"meshd": "gw10", "kubectl": "master01"}

const socketVariable = "PLANETMESH_LAB_SOCKET"

// Call is one run of a forwarded program.
type Call struct {
	Args  []string
	Stdin []byte
}

// Result is the outcome of a Call.
type Result struct {
	Output []byte
	Error  string // empty after success
}

// Forwarder is the RPC service.
type Forwarder struct{ run func(Call) ([]byte, error) }

// Run runs a call. Its failure goes into the result, because package rpc drops the result of a method that fails.
func (f Forwarder) Run(call Call, result *Result) error { //nolint:unparam // the signature that package rpc requires
	var err error
	if result.Output, err = f.run(call); err != nil {
		result.Error = err.Error()
	}
	return nil
}

// forward is what this program does under the name of a forwarded one.
func forward(args []string) error {
	stdin, err := io.ReadAll(os.Stdin)
	if err != nil {
		return err
	}
	client, err := rpc.Dial("unix", os.Getenv(socketVariable))
	if err != nil {
		return err
	}
	defer client.Close()
	var result Result
	if err := client.Call("Forwarder.Run", Call{args, stdin}, &result); err != nil {
		return err
	}
	if _, err := os.Stdout.Write(result.Output); err != nil || result.Error == "" {
		return err
	}
	return errors.New(result.Error)
}

// serve runs a program to its end, and passes its calls of meshd and kubectl to run.
func serve(ctx context.Context, program []string, run func(Call) ([]byte, error)) (err error) {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "experiment")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	for name := range hosts {
		if err := os.Symlink(self, filepath.Join(dir, name)); err != nil {
			return err
		}
	}
	server := rpc.NewServer()
	if err := server.Register(Forwarder{run}); err != nil {
		return err
	}
	listener, err := net.Listen("unix", filepath.Join(dir, "socket"))
	if err != nil {
		return err
	}
	var calls sync.WaitGroup
	defer calls.Wait()
	defer listener.Close()
	calls.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			calls.Go(func() { server.ServeConn(conn) })
		}
	})

	cmd := exec.CommandContext(ctx, program[0], program[1:]...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // it still writes its table
	cmd.Env = append(os.Environ(), "PATH="+dir+string(os.PathListSeparator)+os.Getenv("PATH"), socketVariable+"="+listener.Addr().String())
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	return cmd.Run()
}

func run(args []string) error {
	if name := filepath.Base(args[0]); hosts[name] != "" {
		return forward(append([]string{name}, args[1:]...))
	}
	if len(args) < 2 {
		return errors.New("usage: experiment PROGRAM [ARGUMENT...]")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var c cluster
	start := sync.OnceValue(func() error { return c.start(ctx) })
	err := serve(ctx, args[1:], func(call Call) ([]byte, error) {
		if err := start(); err != nil {
			return nil, err
		}
		return c.run(ctx, call)
	})
	return errors.Join(err, c.close())
}

func main() {
	if err := run(os.Args); err != nil {
		fmt.Fprintln(os.Stderr, "lab:", err)
		os.Exit(1)
	}
}

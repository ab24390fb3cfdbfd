//go:build !linux

package local

import (
	"context"
	"errors"
	"io"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend"
)

var errNotLinux = cli.Hint(errors.New("only Linux can run the pods of an experiment without a cluster"),
	"use a Linux virtual machine, or install kubectl and name a kubeconfig with --kubeconfig or KUBECONFIG")

// Dispatch does nothing.
func Dispatch() {}

// Isolated returns false.
func Isolated() bool { return false }

// Isolate fails.
func Isolate(context.Context) error { return errNotLinux }

// Caller returns "".
func Caller() string { return "" }

// Open fails.
func Open(io.Writer) (backend.Backend, error) { return nil, errNotLinux }

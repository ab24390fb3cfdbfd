package local

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/version"
	"github.com/planetmesh/planetmesh/testbed/container"
	"github.com/planetmesh/planetmesh/testbed/plugin/hostview"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// Paths in a container if this program is linked dynamically, as go install does on a machine with a C compiler.
const (
	libraryDir   = "/.planet"
	dynamicAgent = "planet-agent-dynamic"
)

// Dispatch lets this program also serve as the launcher of containers, and as planet-agent inside them. The local back end
// thus needs no other program and no image. If the name of the process is one of these roles, Dispatch does that work and
// exits. Otherwise it returns at once. Call it first in main.
func Dispatch() {
	args := os.Args[1:]
	switch filepath.Base(os.Args[0]) {
	case container.Launcher:
		container.Launch()
	case dynamicAgent:
		args = args[min(1, len(args)):] // the first argument is the name of the script; see installAgent
	case filepath.Base(sidecar.Program): // the static agent has the usual arguments
	default:
		return
	}
	// Every pod runs these two commands, so they must use little memory.
	// By default, each would keep a heap of 4 MiB (heapMinimum in runtime/mgcpacer.go).
	if len(args) > 0 && (args[0] == "supervise" || args[0] == "echo") {
		runtime.GOMAXPROCS(1)
		debug.SetGCPercent(20)
		debug.FreeOSMemory()
	}
	ctx, stop := cli.Signals(context.Background())
	defer stop()
	root := &cobra.Command{Use: "planet-agent", Short: "Commands for the pods of an experiment", Version: version.String()}
	root.AddCommand(sidecar.Commands()...)
	os.Exit(cli.Main(ctx, root, args, cli.OS()))
}

// installAgent copies a program to sidecar.Program below root, and reports whether the copy needs libraryDir.
// Containers see root at the path prefix.
//
// An image may have another C library, or none. So a dynamic program must run with the host's dynamic linker and
// libraries. That takes two interpreter scripts, because a script can pass only one argument, and is itself the next
// argument (execve(2)). With D for libraryDir, the scripts and the resulting command are:
//
//	sidecar.Program:  #!D/lib:script D/planet-agent-dynamic
//	D/lib:script:     #!D/ld.so --library-path
//	the command:      D/ld.so --library-path D/lib:script D/planet-agent-dynamic sidecar.Program ARGUMENTS
//
// The name of the inner script thus becomes the value of --library-path. Its colon ends the first directory, D/lib.
func installAgent(program, root, prefix string) (dynamic bool, _ error) {
	linker, err := hostview.DynamicLinker(program)
	if err != nil {
		return false, err
	}
	if linker == "" { // a static program runs in every image
		return false, copyProgram(program, root+sidecar.Program)
	}
	list, err := exec.Command(linker, "--list", program).Output()
	if err != nil {
		return true, fmt.Errorf("list the libraries of %s: %w", program, err)
	}
	outside := root + libraryDir  // as this process sees the directory
	inside := prefix + libraryDir // as containers see the directory
	err = errors.Join(copyProgram(linker, outside+"/ld.so"), copyProgram(program, outside+"/"+dynamicAgent))
	// The linker prints each library as "libc.so.6 => /lib/libc.so.6 (ADDRESS)".
	for line := range strings.Lines(string(list)) {
		if words := strings.Fields(line); len(words) > 2 && words[1] == "=>" {
			err = errors.Join(err, copyProgram(words[2], outside+"/lib/"+filepath.Base(words[0])))
		}
	}
	return true, errors.Join(err,
		os.WriteFile(outside+"/lib:script", fmt.Appendf(nil, "#!%s/ld.so --library-path\n", inside), 0o755),
		os.WriteFile(root+sidecar.Program, fmt.Appendf(nil, "#!%s/lib:script %[1]s/%s\n", inside, dynamicAgent), 0o755))
}

func copyProgram(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	if err := os.MkdirAll(filepath.Dir(to), 0o755); err != nil {
		return err
	}
	out, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o755)
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}

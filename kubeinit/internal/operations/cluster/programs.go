package cluster

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

// programs maps the name of a host to the executable of one program, such as kubeinit or meshd, that was built for the
// host's CPU architecture. The executables are files on the workstation.
type programs map[string]steps.Program

// forHost returns the build for the named host.
func (p programs) forHost(name string) steps.Program { return p[name] }

// probeCommand returns the command that runs the preflight agent on the named host.
func (p programs) probeCommand(name string) []string {
	return []string{p[name].Path(), "agent", "probe"}
}

// workstation is the machine on which kubeinit runs and finds the builds for the hosts.
type workstation struct {
	executable string // the path of the running kubeinit
	platform   string // the GOOS-GOARCH of the running kubeinit
}

func thisWorkstation() (workstation, error) {
	own, err := os.Executable()
	if err == nil {
		own, err = filepath.EvalSymlinks(own)
	}
	return workstation{executable: own, platform: runtime.GOOS + "-" + runtime.GOARCH}, err
}

// findAgents finds the kubeinit binary for each host. errs has the error of each node or load balancer for which no binary
// was found. A host that is only a gateway gets no error, because commands on that host are merely slower without an agent.
func (w workstation) findAgents(
	ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host,
) (found programs, errs map[string]error) {
	found, errs = w.findPrograms(ctx, "kubeinit", inv, hosts)
	maps.DeleteFunc(errs, func(name string, _ error) bool {
		return !inv.Host(name).IsNode() && !inv.Host(name).Is(inventory.LoadBalancer)
	})
	return found, errs
}

// findPrograms reads the CPU architecture of each connected host, and finds the matching build of the named program.
// Both results are keyed by host name.
func (w workstation) findPrograms(
	ctx context.Context, name string, inv *inventory.Inventory, hosts map[string]host.Host,
) (found programs, errs map[string]error) {
	var mu sync.Mutex // guards found and byArch
	found, errs = programs{}, map[string]error{}
	byArch := map[string]steps.Program{}
	eachHost(inv, len(inv.Hosts), func(h *inventory.Host) error {
		if hosts[h.Name] == nil {
			return nil
		}
		out, err := hosts[h.Name].Run(ctx, host.Command{Args: []string{"uname", "-m"}})
		if err != nil {
			return err
		}
		arch := goArch(strings.TrimSpace(out.Stdout))
		if arch == "" {
			return fmt.Errorf("%s: CPU architecture %.40q is not supported", h.Name, strings.TrimSpace(out.Stdout))
		}
		mu.Lock()
		defer mu.Unlock()
		p, known := byArch[arch]
		if !known {
			if p, err = w.findBuild(name, arch); err != nil {
				return fmt.Errorf("%s: %w", h.Name, err)
			}
		}
		byArch[arch], found[h.Name] = p, p
		return nil
	}, errs)
	return found, errs
}

// unameMachines maps GOARCH values to the output of uname -m.
var unameMachines = map[string]string{"amd64": "x86_64", "arm64": "aarch64", "ppc64le": "ppc64le", "s390x": "s390x", "riscv64": "riscv64"}

// goArch converts the output of uname -m to a GOARCH value. It returns "" for an unsupported architecture.
func goArch(machine string) string {
	for arch, m := range unameMachines {
		if m == machine {
			return arch
		}
	}
	return ""
}

// findBuild looks for a Linux build of the named program in the directory of the running kubeinit, and then in PATH.
// A build for another platform than the workstation's is called NAME-linux-ARCH, as "make agents" writes it.
func (w workstation) findBuild(name, arch string) (steps.Program, error) {
	makeTarget := "build" // for the hint, if the build is missing
	switch platform := "linux-" + arch; {
	case platform != w.platform: // a cross-compiled build is needed
		makeTarget = "agents AGENTS=" + arch
		if name == planetapi.Agent {
			makeTarget = "planet-" + makeTarget
		}
		name += "-" + platform
	case name == "kubeinit": // the running executable fits the host
		return programAt(w.executable)
	}
	dir := filepath.Dir(w.executable)
	if _, err := os.Stat(filepath.Join(dir, name)); err == nil {
		return programAt(filepath.Join(dir, name))
	}
	if file, err := exec.LookPath(name); err == nil {
		return programAt(file)
	}
	return steps.Program{}, cli.Hint(fmt.Errorf("needs %s, which is neither in %s nor in PATH", name, dir),
		fmt.Sprintf("in the source tree: make %s, then copy bin/%s to %s", makeTarget, name, dir))
}

// programAt hashes an executable file of the workstation, and describes that file for an upload.
func programAt(file string) (steps.Program, error) {
	open := func() (io.ReadCloser, error) { return os.Open(file) }
	f, err := open()
	if err != nil {
		return steps.Program{}, err
	}
	defer f.Close()
	sum := sha256.New()
	size, err := io.Copy(sum, f)
	return steps.Program{SHA256: hex.EncodeToString(sum.Sum(nil)), Size: size, Open: open}, err
}

package cluster

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/testbed/planetapi"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// programs are the builds of one program for the hosts' CPU architectures, by host name.
type programs map[string]steps.Program

// of returns a host's build.
func (p programs) of(name string) steps.Program { return p[name] }

// probe is the command that runs the preflight agent on a host.
func (p programs) probe(name string) []string { return []string{p[name].Path(), "agent", "probe"} }

// workstation is the machine on which kubeinit runs and finds the builds for the hosts.
type workstation struct {
	executable string // this program
	platform   string // its GOOS-GOARCH
}

func thisWorkstation() (workstation, error) {
	own, err := os.Executable()
	if err == nil {
		own, err = filepath.EvalSymlinks(own)
	}
	return workstation{executable: own, platform: runtime.GOOS + "-" + runtime.GOARCH}, err
}

// agents finds kubeinit for each host. errs has the hosts that need it and lack it: gateways
// are only slower without it.
func (w workstation) agents(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) (found programs, errs map[string]error) {
	found, errs = w.programs(ctx, "kubeinit", inv, hosts)
	maps.DeleteFunc(errs, func(name string, _ error) bool {
		return !inv.Host(name).IsNode() && !inv.Host(name).Is(inventory.LoadBalancer)
	})
	return found, errs
}

// programs reads the CPU architecture of each host, and finds the matching build of the named program.
func (w workstation) programs(ctx context.Context, name string, inv *inventory.Inventory, hosts map[string]host.Host) (found programs, errs map[string]error) {
	var mu sync.Mutex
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
			if p, err = w.find(name, arch); err != nil {
				return fmt.Errorf("%s: %w", h.Name, err)
			}
		}
		byArch[arch], found[h.Name] = p, p
		return nil
	}, errs)
	return found, errs
}

// goArch converts the output of uname -m to a GOARCH value. It returns "" for an unsupported architecture.
func goArch(machine string) string {
	for arch, m := range machines {
		if m == machine {
			return arch
		}
	}
	return ""
}

// find looks for a Linux build beside this program, then in PATH. Builds for another platform
// than the workstation's are called NAME-linux-ARCH, as make agents writes them.
func (w workstation) find(name, arch string) (steps.Program, error) {
	target := "build"
	switch platform := "linux-" + arch; {
	case platform != w.platform:
		if target = "agents AGENTS=" + arch; name == planetapi.Agent {
			target = "planet-" + target
		}
		name += "-" + platform
	case name == "kubeinit":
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
		fmt.Sprintf("in the source tree: make %s, then copy bin/%s to %s", target, name, dir))
}

// programAt is a program of this machine, for the hosts.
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

// joinByHost joins errors in the order of the hosts' names.
func joinByHost(errs map[string]error) error {
	var all []error
	for _, name := range slices.Sorted(maps.Keys(errs)) {
		all = append(all, errs[name])
	}
	return errors.Join(all...)
}

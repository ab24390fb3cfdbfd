package cluster

import (
	"context"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/testsupport/golden"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host/hosttest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/preflighttest"
)

// runInit runs init on fresh machines. Those of one /24 are close together, and no probe reaches a name.
func runInit(t *testing.T, moreFacts string, targets ...string) (file, warnings string, err error) {
	t.Helper()
	var out strings.Builder
	o := Init{File: filepath.Join(t.TempDir(), "cluster.yaml"), Name: "planet", Targets: targets}
	err = o.Run(t.Context(), freshMachines(t, moreFacts, &out), func([]byte) {})
	return o.File, out.String(), err
}

func freshMachines(t *testing.T, moreFacts string, out *strings.Builder) Console {
	c := newSite(t, "1.36").console(out)
	c.Connect = func(logins *inventory.Inventory) (map[string]host.Host, func() error, error) {
		hosts := map[string]host.Host{}
		for i, h := range logins.Hosts {
			f := hosttest.NewFake(h.Name)
			f.On("*", func(_ context.Context, c hosttest.Call) hosttest.Result {
				if h.SSH.User == "nobody" {
					return hosttest.Result{Code: 1}
				}
				if len(c.Args) == 6 && c.Args[3] == "kubeinit-rtt" {
					return fakeRTT(h.SSH.Address, c.Args[4])
				}
				machine := inventory.Host{Name: "server" + strconv.Itoa(i+1), NodeIP: netip.MustParseAddr("192.168.1.2")}
				return hosttest.Result{Stdout: strings.Replace(preflighttest.CleanFacts(&machine), "\nend\t", "\n"+moreFacts+"end\t", 1)}
			})
			hosts[h.Name] = f
		}
		return hosts, func() error { return nil }, nil
	}
	return c
}

func fakeRTT(from, to string) hosttest.Result {
	switch {
	case strings.Contains(from+to, "example"):
		return hosttest.Result{Code: 1}
	case from[:9] == to[:9]:
		return hosttest.Result{Stdout: "12.5\n0.31\n0.4\n"}
	}
	return hosttest.Result{Stdout: "0081\n0080\n0080\n"}
}

func TestInitWritesAnInventoryFromWhatItMeasures(t *testing.T) {
	file, warnings, err := runInit(t, "", "203.0.113.10", "ubuntu@198.51.100.9", "203.0.113.11:2222", "home.example.org", "198.51.100.10")
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	golden.Check(t, "init.yaml", regexp.MustCompile(`age1\w{58}`).ReplaceAll(text, []byte("KEY")))
	if !strings.Contains(warnings, "between 203.0.113.10 and home.example.org is unknown") ||
		!strings.Contains(warnings, "generated the backup key") {
		t.Errorf("warnings: %q", warnings)
	}
}

func TestInitLeavesPoliciesToTheRefusalIfAKernelCannotEnforceThem(t *testing.T) {
	file, warnings, err := runInit(t, "module\tnft_queue missing\n", "203.0.113.10")
	if err != nil {
		t.Fatal(err)
	}
	inv, err := ReadInventory(file)
	if err != nil || inv.Cluster.NetworkPolicy || !strings.Contains(warnings, "server1 lacks the module nft_queue") {
		t.Errorf("the inventory is %+v (%v), with the warnings %q", inv, err, warnings)
	}
}

func TestInitAddsAllHostsOrNone(t *testing.T) {
	file, _, err := runInit(t, "", "203.0.113.10")
	if err != nil {
		t.Fatal(err)
	}
	c := freshMachines(t, "", new(strings.Builder))
	if _, err := AddHosts(t.Context(), c, file, []string{"198.51.100.9", "nobody@198.51.100.10"}); err == nil {
		t.Error("a host without a login is accepted")
	}
	added, err := AddHosts(t.Context(), c, file, []string{"198.51.100.9", "198.51.100.10"})
	if err != nil || strings.Count(added, "site: site2") != 2 {
		t.Errorf("added %q: %v", added, err)
	}
}

func TestInitRefusesANodeOfACluster(t *testing.T) {
	file, _, err := runInit(t, "member\tjournal\n", "203.0.113.10")
	if _, statErr := os.Stat(file); err == nil || !strings.Contains(err.Error(), "a node of a cluster already") || statErr == nil {
		t.Errorf("error %v; the file: %v", err, statErr)
	}
}

func TestInitSaysHowToLogIn(t *testing.T) {
	_, _, err := runInit(t, "", "nobody@203.0.113.10")
	var printed strings.Builder
	cli.Print(&printed, err)
	if !strings.Contains(printed.String(), "hint: name the machine as") {
		t.Errorf("the error %v has no hint on the login", err)
	}
}

// The script runs in a real shell that has no ping, against a port of this machine.
func TestRTTIsMeasuredWithoutPing(t *testing.T) {
	bin := t.TempDir()
	for _, name := range []string{"bash", "grep", "sed", "timeout", "tr"} {
		program, err := exec.LookPath(name)
		if err == nil {
			err = os.Symlink(program, filepath.Join(bin, name))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	h := hosttest.NewFake("a")
	h.On("*", func(ctx context.Context, c hosttest.Call) hosttest.Result {
		cmd := exec.CommandContext(ctx, c.Args[0], c.Args[1:]...)
		cmd.Env = []string{"PATH=" + bin, "LC_ALL=C"}
		out, _ := cmd.Output()
		return hosttest.Result{Stdout: string(out), Code: cmd.ProcessState.ExitCode()}
	})
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	to := inventory.SSH{Address: "127.0.0.1", Port: uint16(l.Addr().(*net.TCPAddr).Port)}
	testwait.True(t, "an RTT to an open port", func() bool {
		_, err := measureRTT(t.Context(), h, to)
		return err == nil
	})
	to.Port = 1
	if rtt, err := measureRTT(t.Context(), h, to); err == nil {
		t.Errorf("a closed port has an RTT of %v", rtt)
	}
}

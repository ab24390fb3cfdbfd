//go:build raft && linux

package raftlab

import (
	"fmt"
	"io"
	"net/netip"
	"os"
	"regexp"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

func TestMain(m *testing.M) {
	if err := netlab.Elevate(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

type member struct {
	*netlab.Process
	input io.Writer
}

func TestServiceOutlastsTheLossOfEachMember(t *testing.T) {
	hosts := []string{"kyoto", "lagos", "lima"}
	topology := netlab.Topology{Nets: []netlab.Net{{Name: "wan", Prefixes: []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24")}}}}
	for i, name := range hosts {
		address := []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("198.51.100.%d/24", i+1))}
		interfaces := []netlab.Iface{{Net: "wan", Name: "eth0", Addrs: address}}
		topology.Hosts = append(topology.Hosts, netlab.HostSpec{Name: name, Interfaces: interfaces})
	}
	world, err := netlab.Start(t.Context(), topology)
	check(t, err)
	defer func() { check(t, world.Close()) }()

	members, ticket := make([]member, len(hosts)), ""
	start := func(i int) {
		host := world.Host(hosts[i])
		cmd := host.Command(t.Context(), os.Getenv("RAFT"))
		cmd.Dir = host.Dir()
		if i == 0 {
			cmd.Args = append(cmd.Args, "create")
		} else {
			cmd.Env = append(cmd.Environ(), "MESH_TICKET="+ticket)
		}
		members[i].input, err = cmd.StdinPipe()
		check(t, err)
		members[i].Process, err = host.StartCommand(cmd)
		check(t, err)
	}
	var lines []string
	add := func(line string, running ...int) {
		t.Helper()
		lines = append(lines, line)
		_, err := fmt.Fprintln(members[running[0]].input, line)
		check(t, err)
		for _, i := range running {
			for _, line := range lines {
				check(t, members[i].WaitLog(testwait.Context(t), "added: "+line+"\n"))
			}
		}
	}

	start(0)
	check(t, members[0].WaitLog(testwait.Context(t), "MESH_TICKET="))
	ticket = regexp.MustCompile(`MESH_TICKET=(\S+)`).FindStringSubmatch(members[0].Log())[1]
	start(1)
	start(2)
	add("first", 0, 1, 2)
	for lost, name := range hosts { // the founder comes first
		restarted, other := (lost+1)%len(hosts), (lost+2)%len(hosts)
		check(t, members[lost].Kill())
		check(t, members[restarted].Kill())
		start(restarted)
		add("without "+name, restarted, other)
		start(lost)
		add("with "+name, lost, restarted, other)
	}
}

// Shapepod shapes one pod for the benchmarks, which compare its builds from this source tree and from a release:
//
//	shapepod DIRECTORY ADDRESS [PEER DELAY]...
//
// At its start, and for each line of input, it prints its CPU time in nanoseconds and its counters.
package main

import (
	"bufio"
	"fmt"
	"log"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/internal/testbed/agent/podshaper"
	"github.com/planetmesh/planetmesh/planet"
)

func main() {
	var rules podshaper.Rules
	for peer := range slices.Chunk(os.Args[3:], 2) {
		delay, err := time.ParseDuration(peer[1])
		check(err)
		rules.Peers = append(rules.Peers, podshaper.Peer{Addresses: []netip.Addr{netip.MustParseAddr(peer[0])}, Link: planet.Link{Delay: delay}})
	}
	s, err := podshaper.NewNamespaces(os.Args[1]).Attach([]netip.Addr{netip.MustParseAddr(os.Args[2])})
	check(err)
	check(s.Set(rules))
	for in, more := bufio.NewScanner(os.Stdin), true; more; more = in.Scan() {
		var usage syscall.Rusage
		check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
		c := s.Counters()
		fmt.Println(usage.Utime.Nano()+usage.Stime.Nano(), c.Delivered, c.Late, c.Dropped)
	}
	check(s.Close())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

//go:build linux

// Command alike is make e2e-openvpn-alike. For each generated server, the same real clients run against the distribution's
// OpenVPN and then against meshd, which takes over by the commands of the guide. Everything that the clients, the hosts
// and a script can observe must be equal. Then easy-rsa adds a client and revokes another.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
)

var (
	meshd    = flag.String("meshd", "bin/meshd", "the `PROGRAM` to test")
	servers  = flag.Int("servers", 40, "the number of servers")
	seed     = flag.Uint64("seed", 1, "the seed of the first server; each further server has the next seed")
	parallel = flag.Int("parallel", 10, "how many servers run at once, and share a CA")
)

func main() { harness.Main("e2e-openvpn-alike", run) }

func run(ctx context.Context, out io.Writer) error {
	program, err := filepath.Abs(*meshd)
	if err != nil {
		return err
	}
	commands, err := readCommands()
	if err != nil {
		return err
	}
	var different int
	var leftovers []string
	for done := 0; done < *servers; done += *parallel {
		var batch []*trial
		for i := done; i < min(done+*parallel, *servers); i++ {
			batch = append(batch, &trial{server: generate(*seed + uint64(i)), program: program, commands: commands})
		}
		if err := runBatch(ctx, batch); err != nil {
			return err
		}
		for _, t := range batch {
			leftovers = append(leftovers, t.leftovers...)
			if t.err == nil {
				fmt.Fprintf(out, "seed %d: identical in %d observations, with %d flows that pass\n",
					t.server.seed, len(t.before), t.passing())
				continue
			}
			different++
			fmt.Fprintf(out, "seed %d: DIFFERENT: %v\n%s\n", t.server.seed, t.err, t.server)
		}
	}
	result := fmt.Sprintf("alike: servers %d, identical %d, different %d,", *servers, *servers-different, different)
	if err := harness.Conclude(out, result, leftovers); err != nil || different == 0 {
		return err
	}
	return errors.New("meshd differs from OpenVPN; SEED=N SERVERS=1 repeats one server")
}

// readCommands returns the commands of the guide that precede the switch of the services.
func readCommands() (string, error) {
	const guide = "docs/migrate-from-openvpn.md"
	text, err := os.ReadFile(guide)
	_, section, _ := strings.Cut(string(text), "\n## The short way\n")
	_, firstBlock, _ := strings.Cut(section, "\n\n    ")
	commands, _, _ := strings.Cut(firstBlock, "\n\n")
	if !strings.Contains(commands, "meshd openvpn --import") {
		return "", errors.Join(err, errors.New(guide+" lacks the commands that replace a server"))
	}
	return strings.ReplaceAll(commands, "vpn$ ", ""), nil
}

// runBatch leaves the result of each trial in that trial.
func runBatch(ctx context.Context, batch []*trial) (err error) {
	ca, err := newAuthority(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(ca.dir)) }()
	each := func(step func(*trial, context.Context) error) {
		var wg sync.WaitGroup
		for _, t := range batch {
			t.ca = ca
			if t.err == nil {
				wg.Go(func() { t.err = step(t, ctx) })
			}
		}
		wg.Wait()
	}
	each((*trial).replace)
	if err = ca.addAndRevoke(ctx); err == nil {
		each((*trial).checkAddedAndRevoked)
	}
	for _, t := range batch {
		t.close(ctx)
	}
	return err
}

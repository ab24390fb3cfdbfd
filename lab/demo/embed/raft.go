package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"

	"github.com/planetmesh/planetmesh/lab/meshlab"
)

var voters = []string{"r1", "r2", "r3"}

const healthChecks = 100 // of each member

func (d *demo) raft(ctx context.Context) error {
	meshlab.Section(d.out, "Three programs run hashicorp/raft over the mesh; the host in zurich is their client")
	for _, site := range voters {
		if err := d.join(ctx, site, "-raft", site, "-bootstrap", strings.Join(voters, ",")); err != nil {
			return err
		}
	}
	leader := d.commit(ctx, "first")
	if d.replicated(ctx, "first"); leader == "" {
		return errors.New("raft has no leader")
	}

	meshlab.Section(d.out, "The leader, %s, is killed, and starts again without a ticket", leader)
	if err := d.processes[leader].Kill(); err != nil {
		return err
	}
	delete(d.processes, leader)
	d.commit(ctx, "second")
	if err := d.start(ctx, leader, "", "started", "-raft", leader); err != nil {
		return err
	}
	d.replicated(ctx, "first second")

	meshlab.Section(d.out, "A load balancer checks each member %d times, as HAProxy does: connect, then reset", healthChecks)
	d.check(ctx, "every connection is accepted", d.connectAndReset)
	d.commit(ctx, "third")
	d.replicated(ctx, "first second third")
	return nil
}

// commit offers a word to each running member until the leader takes it, and returns that member.
func (d *demo) commit(ctx context.Context, word string) (leader string) {
	d.check(ctx, fmt.Sprintf("the leader commits %q", word), func(ctx context.Context) (err error) {
		for _, site := range voters {
			if d.processes[site] == nil {
				continue
			}
			if _, err = d.get(ctx, "zurich", "--fail --request POST http://"+address[site]+"/log/"+word); err == nil {
				leader = site
				return nil
			}
		}
		return err
	})
	return leader
}

func (d *demo) replicated(ctx context.Context, words string) {
	for _, site := range voters {
		d.curl(ctx, "zurich", "http://"+address[site]+"/log", "["+words+"]")
	}
}

func (d *demo) connectAndReset(ctx context.Context) error {
	for i := range healthChecks * len(voters) {
		conn, err := d.World().Host("zurich").Dial(ctx, "tcp", address[voters[i%len(voters)]]+":7000")
		if err != nil {
			return err
		}
		if err := errors.Join(conn.(*net.TCPConn).SetLinger(0), conn.Close()); err != nil {
			return err
		}
	}
	return nil
}

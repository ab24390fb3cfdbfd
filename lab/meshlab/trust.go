package meshlab

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// RollOver replaces every key of the mesh, once, while the host of one site copies to that of another.
// It returns the longest time in which no byte arrived.
func (w *Internet) RollOver(ctx context.Context, from, to string) (gap time.Duration, err error) {
	const rate = 1 << 20
	founder := w.Sites[0].Gateways()[0]
	if _, err := w.Meshd(ctx, founder, "issuer", "add", "gw-"+from, "--yes"); err != nil {
		return 0, err
	}
	copying, err := w.World().StartCopy(ctx, netlab.CopyOptions{From: from, To: to, Rate: rate})
	if err != nil {
		return 0, err
	}
	defer func() {
		var broken error
		gap, broken = copying.Finish()
		err = errors.Join(err, broken)
	}()
	c := w.World().Host(founder).Command(ctx, w.meshd, "rotate", "authority", "--yes")
	c.Stdin = strings.NewReader(regexp.MustCompile(`\n  \S{43}\n`).FindString(w.founded))
	if out, err := c.Output(); err != nil || strings.Contains(string(out), "not switched") {
		return 0, errors.Join(errors.New("not all gateways have switched to the new root CA"), err)
	}
	for _, s := range w.Sites {
		if _, err := w.Meshd(ctx, "gw-"+s.Name, "rotate", "gateway", "--yes"); err != nil {
			return 0, err
		}
		if _, _, err := w.WaitFull(ctx, netlab.PingOptions{}, nil); err != nil {
			return 0, err
		}
		if err := copying.Await(ctx, rate/2); err != nil {
			return 0, err
		}
	}
	return 0, nil
}

// SetACL sets an ACL, and waits until the table of a site shows its last line: a port that is
// denied, and that the policy before must not have had. An empty text sets an empty policy.
func (w *Internet) SetACL(ctx context.Context, site, text string, port int) error {
	founder := w.Sites[0].Gateways()[0]
	if text == "" { // the command waits until the gateways have installed the rules
		_, err := w.Meshd(ctx, founder, "policy", "clear", "--yes")
		return err
	}
	text = fmt.Sprintf("%s\ndeny from any to any tcp %d\n", text, port)
	if err := w.World().Host(founder).WriteFile("policy", []byte(text), 0o600); err != nil {
		return err
	}
	if _, err := w.Meshd(ctx, founder, "policy", "set", "policy", "--yes"); err != nil {
		return err
	}
	return Await(ctx, func() error {
		table, err := w.World().Host("gw-"+site).Run(ctx, "nft", "list", "table", "inet", "planetmesh-pm0")
		if err == nil && !strings.Contains(table, fmt.Sprint(port, " counter")) {
			err = errors.New("the table has not changed")
		}
		return err
	})
}

// UnmatchedRules returns n ACL rules that match no traffic in a laboratory.
func UnmatchedRules(n int) string {
	var text strings.Builder
	for i := range n {
		fmt.Fprintf(&text, "deny from org:acme to 172.16.%d.%d tcp\n", i>>8, i&0xff)
	}
	return text.String()
}

package main

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

// healthLimit is how long the daemon may take to answer. Whoever asks each second gives
// a second.
const healthLimit = 800 * time.Millisecond

func newHealth() *cobra.Command {
	var (
		p     places
		words []string
	)
	cmd := &cobra.Command{
		Use:   "health",
		Short: "Say in one line whether this gateway works, for keepalived and load balancers",
		Long: `Health succeeds while this gateway reaches the mesh: at least one other gateway answers, or there
is none, and it is not drained. With --prefix it succeeds while other sites send that prefix here, and
not to another gateway of the site: then the address of the LAN's router belongs here
(docs/keepalived.md).`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			prefixes, err := parsePrefixes(words)
			if err != nil {
				return cli.Usage(err)
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), healthLimit)
			defer cancel()
			s, err := p.client().Status(ctx)
			if err != nil {
				return explain(err, &p)
			}
			line, err := health(s, prefixes)
			if err != nil {
				return err
			}
			fmt.Fprintln(cmd.OutOrStdout(), line)
			return nil
		},
	}
	cmd.Flags().StringArrayVar(&words, "prefix", nil, "`CIDR` that other sites shall send here; may be repeated")
	p.addRun(cmd)
	return cmd
}

// health says what works, or what does not.
func health(s ctl.Status, prefixes []netip.Prefix) (string, error) {
	up, members := countPeers(s)
	var carried []string
	for _, prefix := range prefixes {
		switch carrier := carrierOf(s, prefix); carrier {
		case "":
			return "", fmt.Errorf("this gateway does not announce %v", prefix)
		case s.Self.Gateway:
			carried = append(carried, prefix.String())
		default:
			return "", fmt.Errorf("gateway %s carries %v", text(carrier).text, prefix)
		}
	}
	if len(carried) > 0 {
		return "carries " + strings.Join(carried, ", "), nil
	}
	if s.Self.Drained {
		return "", errors.New("this gateway is drained")
	}
	if up == 0 && members > 0 {
		return "", errors.New("no other gateway answers")
	}
	return fmt.Sprintf("%d of %d other gateways up", up, members), nil
}

// carrierOf is the gateway that other sites send a prefix of this one to; empty if this
// one does not announce it.
func carrierOf(s ctl.Status, prefix netip.Prefix) string {
	for _, r := range s.Routes {
		if r.Local && r.Prefix == prefix {
			return r.Carrier
		}
	}
	return ""
}

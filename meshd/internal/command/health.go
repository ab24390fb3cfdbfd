package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

// healthLimit is how long the daemon may take to answer. A health checker that polls every
// second allows one second.
const healthLimit = 800 * time.Millisecond

func newHealth() *cobra.Command {
	var (
		p     paths
		words []string
	)
	cmd := &cobra.Command{
		Use:   "health",
		Short: "Health check for keepalived and load balancers",
		Long: `Health prints one line. It succeeds while this gateway is not drained, does not deny all new connections
for lack of the current ACL, is not seen to forward nothing, and at least one peer answers or there is no peer.
A gateway with exitNode also needs an exit that works.
With --prefix it succeeds while this is the active gateway of its site for that prefix; then the LAN's virtual
IP address belongs here (docs/keepalived.md).

It always fails on a gateway that was removed or replaced, has left, or whose certificate has expired.`,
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
			result := healthResult{Version: ctl.Version, Healthy: err == nil, Reason: line}
			if err != nil {
				result.Reason = err.Error()
			}
			return cmp.Or(explain(err, &p), printResult(cmd, result, func(w io.Writer, r healthResult, _ bool) {
				fmt.Fprint(w, when(r.Healthy, r.Reason+"\n"))
			}))
		},
	}
	cmd.Flags().StringArrayVar(&words, "prefix", nil, "`CIDR` for which this gateway must be the active one; may be repeated")
	p.addRun(cmd)
	return withJSON(cmd)
}

// healthResult is the output of meshd health.
type healthResult struct {
	Version int    `json:"version"`
	Healthy bool   `json:"healthy"`
	Reason  string `json:"reason"`
}

// health returns the line to print, or why the check fails.
func health(s ctl.Status, prefixes []netip.Prefix) (string, error) {
	if err := s.CheckMember(); err != nil {
		return "", err
	}
	if end := s.Self.NotAfter; !end.IsZero() && s.Time.After(end) {
		return "", fmt.Errorf("the certificate of this gateway expired at %s", end.Local().Format(cli.TimeLayout))
	}
	up, members := countPeers(s)
	var causes []string // no failure with prefixes: the LAN must follow the other sites, which still send them here
	for _, f := range s.Findings {
		switch f.Check {
		case "policy-missing":
			causes = append(causes, "; "+failsClosed)
		case "not-forwarding":
			causes = append(causes, "; "+f.Cause)
		case "exit":
			if s.Self.ExitProblem != "" || s.Self.ExitNode != "" && !f.Note {
				causes = append(causes, "; "+f.Cause)
			}
		}
	}
	closed := strings.Join(causes, "")
	var carried []string
	for _, prefix := range prefixes {
		switch carrier := activeGateway(s, prefix); carrier {
		case "":
			return "", fmt.Errorf("this gateway does not announce %v", prefix)
		case s.Self.Gateway:
			carried = append(carried, prefix.String())
		default:
			return "", fmt.Errorf("gateway %s carries %v", text(carrier).text, prefix)
		}
	}
	if len(carried) > 0 {
		return "carries " + strings.Join(carried, ", ") + closed, nil
	}
	if s.Self.Drained {
		return "", errors.New("this gateway is drained")
	}
	if closed != "" {
		return "", errors.New(strings.TrimPrefix(closed, "; "))
	}
	if up == 0 && members > 0 {
		return "", errors.New("no other gateway answers")
	}
	return fmt.Sprintf("%d of %d other gateways up", up, members), nil
}

// activeGateway returns the gateway to which other sites send a local prefix, or "" if this
// gateway does not announce it.
func activeGateway(s ctl.Status, prefix netip.Prefix) string {
	for _, r := range s.Routes {
		if r.Local && r.Prefix == prefix {
			return r.Carrier
		}
	}
	return ""
}

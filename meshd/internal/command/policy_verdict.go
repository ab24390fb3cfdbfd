package command

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// testedFlows is the output of meshd policy test. The embedded flow is the first denied flow, or the first flow if all are allowed.
type testedFlows struct {
	Version int `json:"version"`
	testedFlow
	Flows []testedFlow `json:"flows,omitempty"` // one for each rule that decides, if there are several
}

type testedFlow struct {
	core.Flow
	core.Verdict
}

// newPolicyVerdict is meshd policy test.
func newPolicyVerdict() *cobra.Command {
	var (
		p        paths
		file     string
		exitCode bool
	)
	cmd := &cobra.Command{
		Use: "test SRC DST PROTO [PORT]", Short: "Test whether the gateway of DST allows a connection, and by which rule", Args: cobra.RangeArgs(3, 4),
		Long: `Test prints whether the gateway of DST allows a connection, and the rule that decides. SRC and DST
are addresses. A site, or one of its gateways, stands for all prefixes and overlay addresses of that site:
test prints a line for each rule that decides for a part of them, and the connection counts as denied if any part is.
Of another organisation's site it tries the first host address of each prefix.

With --file it tests that policy instead of the one in effect, and changes nothing. The exit code is 0
for either verdict; with --exit-code it is 3 if the connection is denied.`,
		Example: `  meshd policy test 10.20.1.5 192.168.10.7 tcp 22
  meshd policy test --file policy.txt --exit-code lima zurich tcp 22 && meshd policy set policy.txt`,
		RunE: func(cmd *cobra.Command, args []string) error {
			result, err := testFlow(cmd, p.client(), args, file)
			if err != nil {
				return explain(err, &p)
			}
			if err = printResult(cmd, result, printVerdicts); err == nil && exitCode && !result.Allow {
				return cli.Faults(errors.New("the connection is denied"))
			}
			return err
		},
	}
	cmd.Flags().StringVar(&file, "file", "", "test the policy in `FILE` instead of the one in effect")
	cmd.Flags().BoolVar(&exitCode, "exit-code", false, "exit with 3 if the connection is denied")
	p.addRun(cmd)
	return withJSON(cmd)
}

// testFlow asks the daemon for the verdict on each sample flow, and keeps one flow for each distinct verdict.
// Two addresses give one flow. A site gives several flows, because different rules may apply to parts of the site.
// args are SRC, DST, PROTO and an optional PORT. file is the value of --file. The result none accompanies an error.
func testFlow(cmd *cobra.Command, client *ctl.Client, args []string, file string) (none testedFlows, _ error) {
	ctx := cmd.Context()
	portText := "0"
	if len(args) > 3 {
		portText = args[3]
	}
	port, err := strconv.ParseUint(portText, 10, 16)
	if err != nil {
		return none, cli.Usage(fmt.Errorf("%q: want two addresses or sites, a protocol, and a port up to 65535", strings.Join(args, " ")))
	}
	req := ctl.FlowTest{Flow: core.Flow{Protocol: args[2], Port: uint16(port)}}
	if cmd.Flags().Changed("file") {
		draft, err := readPolicy(cmd, file)
		if err != nil {
			return none, err
		}
		warnings, err := ctl.CheckPolicy.Do(ctx, client, draft)
		if err != nil {
			return none, err
		}
		printWarningBlock(cmd.ErrOrStderr(), warnings, false)
		req.Policy = &draft
	}
	flows, err := flowsToTest(cmd, client, req, args[0], args[1])
	if err != nil {
		return none, err
	}
	var tested []testedFlow
	for _, flow := range flows {
		req.From, req.To = flow.From, flow.To
		verdict, err := ctl.TestPolicy.Do(ctx, client, req)
		if err != nil {
			return none, err
		}
		if !slices.ContainsFunc(tested, func(t testedFlow) bool { return t.Verdict == verdict }) {
			tested = append(tested, testedFlow{req.Flow, verdict})
		}
	}
	firstDenied := slices.IndexFunc(tested, func(t testedFlow) bool { return !t.Allow }) // -1 if all flows are allowed
	result := testedFlows{Version: ctl.Version, testedFlow: tested[max(0, firstDenied)]}
	if len(tested) > 1 {
		result.Flows = tested
	}
	return result, nil
}

// inMesh translates a LAN address to the address that the ACL sees, and prints a note on w. The two differ if the
// gateway maps its LAN to another prefix in the mesh (1:1 NAT). inMesh returns any other word unchanged.
func inMesh(w io.Writer, m core.PrefixMap, word string) string {
	addr, err := netip.ParseAddr(word)
	addr = m.ToMesh(addr)
	isMapped := err == nil && m.ToLAN(addr) != addr
	if !isMapped {
		return word
	}
	fmt.Fprintf(w, "%v is %v in the mesh\n", m.ToLAN(addr), addr)
	return addr.String()
}

// flowsToTest returns at least one flow from SRC to DST, for the port and the policy of req.
func flowsToTest(cmd *cobra.Command, client *ctl.Client, req ctl.FlowTest, src, dst string) ([]core.Flow, error) {
	s, err := client.Status(cmd.Context())
	if err != nil {
		return nil, err
	}
	src, dst = inMesh(cmd.ErrOrStderr(), s.Self.Map, src), inMesh(cmd.ErrOrStderr(), s.Self.Map, dst)
	from, srcErr := netip.ParseAddr(src)
	to, dstErr := netip.ParseAddr(dst)
	if srcErr == nil && dstErr == nil {
		return []core.Flow{{From: from, To: to}}, nil
	}
	// The sample addresses of a site depend on the prefixes in the rules.
	draft := req.Policy
	if draft == nil { // the policy in effect
		current, err := ctl.Policy.Do(cmd.Context(), client, ctl.None{})
		if err != nil {
			return nil, err
		}
		draft = &ctl.Text{Text: current.Text}
	}
	flows, err := flowsBetween(s, draft.Text, src, dst, req.Port)
	if err == nil {
		fmt.Fprintf(cmd.ErrOrStderr(), "testing from %v to %v%s\n", flows[0].From, flows[0].To, when(len(flows) > 1, fmt.Sprintf(", and %d more", len(flows)-1)))
	}
	return flows, err
}

func printVerdicts(w io.Writer, result testedFlows, _ bool) {
	if result.Flows == nil {
		printVerdict(w, result.Verdict)
	}
	for _, f := range result.Flows {
		fmt.Fprintf(w, "%v to %v: ", f.From, f.To)
		printVerdict(w, f.Verdict)
	}
}

func printVerdict(w io.Writer, v core.Verdict) {
	verdict, why := "denied", printable(v.Rule)
	if v.Allow {
		verdict = "allowed"
	}
	if v.Line > 0 {
		why = fmt.Sprintf("line %d: %s", v.Line, why)
	}
	fmt.Fprintf(w, "%s by %s of %s: %s\n", verdict, v.Gateway, v.Organisation, why)
}

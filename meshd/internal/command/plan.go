package command

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/orgfile"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// An organisation can be managed as a file: meshd export prints its desired state, meshd plan shows what an edited file
// would change, and meshd apply makes these changes. The issuer computes the plan, and the commands describe it.
//
// Several administrators may edit copies of the file. Each file therefore records its base, the version from which it
// was exported. A file is stale, and is refused, if it would undo a change that was applied after its base. Changes from
// the same working copy (--as) do not count, so one administrator can edit and apply a file repeatedly.

// errDiffers sets the exit code of meshd plan. A difference is a normal result, so there is no text for an error line.
var errDiffers = cli.Faults(errors.New(""))

func newPlan() *cobra.Command {
	var flags planFlags
	var earlier string
	cmd := flags.add(onIssuer(&cobra.Command{
		Use: "plan FILE", Short: "Show what apply would change, and which connections become allowed or denied", Args: cobra.ExactArgs(1),
		Long: `Plan runs a file of meshd export on a copy of this issuer's state, and changes nothing. The exit code
is 0 without a difference, 3 with a difference, and 1 if apply would refuse the file.

With --from, plan compares two files, and needs neither a daemon nor a key. It checks the syntax, the
names in the rules and the test lines, and lists the connections that change.`,
		Example: "  meshd plan organisation.yaml\n  git show main:organisation.yaml | meshd plan --from - organisation.yaml",
	}, func(t *target, args []string) error {
		p, err := makePlan(t, args[0], flags)
		if err != nil {
			return err
		}
		if err := cmp.Or(printResult(t.cmd, p, printPlan), p.checkBase()); err != nil || len(p.Changes)+len(p.Drift) == 0 {
			return err
		}
		fmt.Fprintf(t.cmd.ErrOrStderr(), "the organisation differs from %s%s\n", inputName(args[0]), when(len(p.Changes) > 0, "; meshd apply makes these changes"))
		return errDiffers
	}))
	// With --from, the command bypasses onIssuer, which needs a running daemon.
	onDaemon := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if cmd.Flags().Changed("from") {
			return compareFiles(cmd, earlier, args[0])
		}
		return onDaemon(cmd, args)
	}
	cmd.Flags().StringVar(&earlier, "from", "", "compare with this earlier `FILE` in place of the running organisation")
	for _, name := range []string{"take-over", "new-tickets", "as", "ttl", confirmFlag} {
		cmd.MarkFlagsMutuallyExclusive("from", name)
	}
	return cmd
}

// planFlags are the flags that plan and apply share.
type planFlags struct {
	takeOver, newTickets bool
	ttl                  time.Duration
	as                   string
}

func (f *planFlags) add(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().BoolVar(&f.takeOver, "take-over", false, "sign although this issuer is no signer, after all signers are lost")
	cmd.Flags().BoolVar(&f.newTickets, "new-tickets", false, "replace the open tickets of gateways that have not joined, and the expired tickets of pools")
	cmd.Flags().DurationVar(&f.ttl, "ttl", core.DefaultTicketTTL, "how long the new tickets are valid")
	cmd.Flags().Duration(confirmFlag, 0, "roll the file back unless meshd policy confirm runs within this time")
	cmd.Flags().StringVar(&f.as, "as", "", "`NAME` of this working copy, such as ci (default USER@GATEWAY:DIRECTORY)")
	return withJSON(cmd)
}

// options checks the flags, and returns them as the options for planning or applying file. name is the file's path.
func (f planFlags) options(t *target, name string, file orgfile.File) (core.FileOptions, error) {
	within, err := confirmWithin(t.cmd)
	if err == nil && f.ttl <= 0 {
		err = cli.Usage(fmt.Errorf("--ttl %v: want a time above zero, such as 7d", f.ttl))
	}
	opts := core.FileOptions{Source: file.Source, Copy: f.as, ConfirmWithin: within, TakeOver: f.takeOver, NewTickets: f.newTickets,
		TTL: f.ttl}
	if f.as == "" {
		opts.Copy = workingCopy(t.Self.Gateway, name)
		opts.Origin = origin(name)
	}
	return opts, err
}

// origin returns the value of core.FileOptions.Origin: the name of the file, and the address of the SSH client if
// there is one. The value tells apart administrators who share a login and a directory.
func origin(file string) string {
	name := filepath.Base(inputName(file))
	if client, _, _ := strings.Cut(os.Getenv("SSH_CONNECTION"), " "); client != "" { // ssh(1), section ENVIRONMENT
		return name + " from " + client
	}
	return name
}

// workingCopy returns the default of --as, USER@GATEWAY:DIRECTORY. Standard input counts as a file of the current directory.
func workingCopy(gateway, file string) string {
	name := os.Getenv("SUDO_USER")
	if u, err := user.Current(); name == "" && err == nil {
		name = u.Username
	}
	dir, _ := filepath.Abs(filepath.Dir(file)) // without a current directory, the user and the gateway remain
	return fmt.Sprintf("%s@%s:%s", name, gateway, dir)
}

// organisationPlan is the output of meshd plan and meshd apply.
type organisationPlan struct {
	Version     int                     `json:"version"`
	Changes     []string                `json:"changes"`
	Connections []core.ConnectionChange `json:"connections,omitempty"`
	Warnings    []string                `json:"warnings,omitempty"`
	Drift       []string                `json:"drift,omitempty"`   // differences from the file that apply cannot remove
	Outside     []string                `json:"outside,omitempty"` // settings that the file cannot declare, such as phones
	Missing     []string                `json:"missing,omitempty"` // the changes since the file's base that the file would undo
	Digest      string                  `json:"digest"`

	// Only apply sets these fields.
	Tickets     []ctl.Ticket `json:"tickets,omitempty"`
	Down        []string     `json:"down,omitempty"`
	Unconfirmed bool         `json:"unconfirmed,omitempty"`

	request ctl.NewFile   // the file and its options, as sent to the daemon
	policy  core.Policy   // the policy before the changes
	planned core.FilePlan // the daemon's plan, which the exported fields describe
}

// makePlan reads an organisation file, has the issuer plan it, and describes the result. It changes nothing.
func makePlan(t *target, name string, flags planFlags) (*organisationPlan, error) {
	file, err := readOrganisation(t.cmd, name)
	if err != nil {
		return nil, err
	}
	p := &organisationPlan{Version: ctl.Version, Changes: []string{}}
	p.request.OrganisationFile = file.OrganisationFile
	if p.request.FileOptions, err = flags.options(t, name, file); err != nil {
		return nil, err
	}
	planned, err := ctl.PlanFile.Do(t.cmd.Context(), t.client, p.request)
	if err != nil {
		return nil, inFile(name, err)
	}
	if p.policy, err = ctl.Policy.Do(t.cmd.Context(), t.client, ctl.None{}); err != nil {
		return nil, err
	}
	p.planned = planned.FilePlan
	p.Digest = planned.Digest
	p.Outside = planned.Outside
	p.Missing = planned.Reversals
	p.describeDocument()
	p.describeMembership()
	p.describeRisks(t)
	p.describeDrift()
	if len(p.Changes) > 0 {
		p.Connections = planned.Connections
	}
	return p, nil
}

// checkBase refuses a stale file.
func (p *organisationPlan) checkBase() error {
	if len(p.Missing) == 0 {
		return nil
	}
	return cli.Hint(fmt.Errorf("%s is stale, and would undo the changes above; nothing was changed", p.request.Source.File),
		"merge these changes into the file, with git pull or from a new meshd export; "+
			"if the file has them already, or undoes them on purpose, change the base in the file to: "+
			orgfile.BaseLine(p.planned.Base))
}

func readOrganisation(cmd *cobra.Command, name string) (orgfile.File, error) {
	text, err := readInput(cmd, name, orgfile.MaxSize)
	if err != nil {
		return orgfile.File{}, err
	}
	file, err := orgfile.Parse(inputName(name), text)
	if err != nil { // a plain error keeps explain from adding the hint for faults in meshd.yaml
		return file, cli.Hint(errors.New(err.Error()), "docs/reference/organisation-file.md describes the file")
	}
	return file, nil
}

// inFile puts the name of a file before an error, unless the error begins with that name.
func inFile(name string, err error) error {
	if strings.HasPrefix(err.Error(), inputName(name)+":") {
		return err
	}
	return fmt.Errorf("%s: %w", inputName(name), err)
}

// compareFiles is meshd plan --from.
func compareFiles(cmd *cobra.Command, earlier, name string) error {
	if earlier == stdio && name == stdio {
		return cli.Usage(errors.New("only one of the two files can be standard input"))
	}
	before, err := readOrganisation(cmd, earlier)
	if err != nil {
		return err
	}
	after, err := readOrganisation(cmd, name)
	if err != nil {
		return err
	}
	c, err := core.CompareFiles(cmd.Context(), before.OrganisationFile, after.OrganisationFile, before.Source, after.Source)
	if err != nil {
		return err
	}
	p := &organisationPlan{Version: ctl.Version, Changes: []string{}, Connections: c.Connections, Warnings: c.Warnings, Digest: c.Digest}
	for _, change := range c.Changes {
		p.Changes = append(p.Changes, printable(change))
	}
	if err := printResult(cmd, p, printPlan); err != nil || len(p.Changes) == 0 {
		return err
	}
	return errDiffers
}

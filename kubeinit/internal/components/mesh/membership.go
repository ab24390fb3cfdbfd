package mesh

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// membership is the action that makes a host its own gateway. The host founds the mesh, or joins with a ticket.
// kubeinit passes that ticket on from the issuer or from an invitation, and never stores the ticket.
type membership struct {
	config   *Config
	host     *inventory.Host
	meshName string    // the name of the mesh, if the host founds it
	issuer   host.Host // nil for a lent node
}

// meshFounded is a file on the founder. It holds the output of meshd init, with the recovery secret, until the workstation
// has stored that secret. While the file exists, the foundation is unfinished, and the next run resumes it.
const meshFounded = journal.Dir + "/mesh-founded"

// foundation begins the title of the step that founds a mesh. inspectScript searches the journal for this text.
const foundation = "foundation of mesh "

// wireGuardSockets is shared with other WireGuard programs; meshd does not remove it.
const wireGuardSockets = "/run/wireguard"

// String says what the host becomes.
func (m *membership) String() string {
	if m.founds() {
		return foundation + m.meshName
	}
	return "membership in the mesh"
}

// founds reports whether this host founds the mesh.
func (m *membership) founds() bool { return m.config.Founds && m.config.Issuer == m.host.Name }

// Observe reports a change unless the host has a mesh certificate. Find has checked that the certificate is of the right mesh.
func (m *membership) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	change := []phase.Change{{What: m.String(), To: m.host.NodeIP.String()}}
	if m.founds() {
		if unfinished, err := fileExists(ctx, h, meshFounded); err != nil || unfinished {
			return change, err // the workstation has not stored the recovery secret yet
		}
	}
	joined, err := fileExists(ctx, h, meshState+"/certificate")
	if err != nil || joined {
		return nil, err
	}
	return change, nil
}

func fileExists(ctx context.Context, h host.Host, file string) (bool, error) {
	_, err := h.Stat(ctx, file)
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil, err
}

// meshRun holds the control socket of meshd.
const meshRun = "/run/meshd"

// Apply records its rollback in the journal, and then founds or joins the mesh.
func (m *membership) Apply(ctx context.Context, h host.Host, log func(string)) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	commands, err := rollbackCommands(ctx, h)
	if err != nil {
		return err
	}
	if err := intent.Keep(ctx, journal.Before{Type: journal.TypeCommand, Name: m.String(), Commands: commands}); err != nil {
		return err
	}
	if m.founds() {
		return m.found(ctx, h)
	}
	if m.config.Issuer == "" { // a lent node has the ticket of its invitation
		return m.joinWithTicket(ctx, h)
	}
	return m.join(ctx, h, log)
}

// rollbackCommands returns the commands that remove meshd's state and runtime files. They keep the state directory and
// wireGuardSockets if these exist before the host joins.
func rollbackCommands(ctx context.Context, h host.Host) ([][]string, error) {
	stateDirExists, err := fileExists(ctx, h, meshState)
	if err != nil {
		return nil, err
	}
	removeState := []string{"rm", "-rf", "--one-file-system", "--", meshState}
	if stateDirExists { // the directory does not hold a gateway yet
		removeState = []string{"find", meshState, "-mindepth", "1", "-delete"}
	}
	commands := [][]string{
		journal.MeshCleanup,
		removeState,
		// meshd's systemd unit preserves its runtime directories, so the rollback must remove them.
		{"rm", "-f", "--", meshFounded, meshRun + "/lock", meshRun + "/meshd.sock"},
		{"find", "/run", "-maxdepth", "1", "-path", meshRun, "-empty", "-delete"},
	}
	socketDirExists, err := fileExists(ctx, h, wireGuardSockets)
	if err != nil {
		return nil, err
	}
	if !socketDirExists {
		commands = append(commands, []string{"find", "/run", "-maxdepth", "1", "-path", wireGuardSockets, "-empty", "-delete"})
	}
	return commands, nil
}

// foundScript runs meshd init, and saves the output in a file that only root can read. If an earlier attempt printed no
// recovery secret, the script deletes the state and starts again: no host can have joined that mesh.
const foundScript = `set -eu
umask 077
said=$1 state=$2
shift 2
if [ -e "$said" ] && ! grep -q '^RECOVERY SECRET' "$said"; then rm -rf --one-file-system -- "$state"; fi
[ -e "$state/certificate" ] || meshd init "$@" > "$said"
`

// recoverySecret is the secret in the output of meshd init: 32 bytes (overlay.Init).
var recoverySecret = regexp.MustCompile(`(?m)^  ([A-Za-z0-9_-]{43})$`)

// meshIDForm matches the ID of the mesh in the output of meshd init.
var meshIDForm = regexp.MustCompile(`(?m)^  mesh ID +([0-9a-f]{16})`)

// found founds the mesh on h, and passes the recovery secret to Config.Recovery. Only then does it remove meshFounded.
func (m *membership) found(ctx context.Context, h host.Host) error {
	args := append([]string{"sh", "-c", foundScript, "kubeinit-found", meshFounded, meshState, "--mesh", m.meshName}, m.identityArgs()...)
	if _, err := h.Run(ctx, host.Command{Args: args}); err != nil {
		return err
	}
	text, err := h.ReadFile(ctx, meshFounded)
	if err != nil {
		return err
	}
	secret, id := recoverySecret.FindSubmatch(text), meshIDForm.FindSubmatch(text)
	if secret == nil || id == nil {
		return fmt.Errorf("%s: meshd init printed no recovery secret; its output is in %s", h.Name(), meshFounded)
	}
	if err := m.config.Recovery(m.meshName+"-"+string(id[1]), string(secret[1])); err != nil {
		return fmt.Errorf("save the recovery secret of the mesh: %w", err)
	}
	return h.Remove(ctx, meshFounded)
}

// identityArgs returns the flags of meshd init and meshd ticket that name the host and its address. They make the host a site
// of its own, since gateways of one site share their prefixes and do not route them to each other.
func (m *membership) identityArgs() []string {
	return []string{"--site", m.host.Name, "--gateway", m.host.Name, "--prefix", hostPrefix(m.host.NodeIP).String()}
}

// ticketTTL is the lifetime of a ticket, which is used at once.
const ticketTTL = "10m"

// join checks that the host's name is free, records the enrolment, gets a ticket from the issuer, and redeems the ticket on h.
func (m *membership) join(ctx context.Context, h host.Host, log func(string)) error {
	if err := m.checkNameFree(ctx, time.Now().Add(downWait)); err != nil {
		return err
	}
	// With this record, kubeinit can later tell its own hosts from members that other administrators have enrolled.
	if err := m.config.enrolments.add(ctx, m.host); err != nil {
		return err
	}
	args := append([]string{"meshd", "ticket", "--ttl", ticketTTL}, m.identityArgs()...)
	out, err := m.issuer.Run(ctx, host.Command{Args: args, Secret: true})
	if _, refused := errors.AsType[*host.ExitError](err); refused {
		return m.refusal(out.Stderr)
	}
	if err != nil {
		return err
	}
	log("ticket issued by " + m.issuer.Name())
	calling, stopCalling := context.WithCancel(ctx)
	var call sync.WaitGroup
	defer call.Wait()
	defer stopCalling()
	call.Go(func() { m.callFromIssuer(calling) })
	out, err = h.Run(ctx, host.Command{Args: []string{"meshd", "join", "-"}, Stdin: strings.NewReader(out.Stdout), Output: log})
	if _, failed := errors.AsType[*host.ExitError](err); failed && issuerUnreachable.MatchString(out.Stderr) {
		err = fmt.Errorf("%s and its issuer %s do not reach each other on UDP port %d: %w", h.Name(), m.issuer.Name(), meshPort, err)
		return cli.Hint(err, fmt.Sprintf("allow inbound UDP port %d on one of them, also in its provider's firewall", meshPort))
	}
	return err
}

// joinHeadStart is how long a joining host may try to reach its issuer before the issuer calls that host.
const joinHeadStart = 2 * time.Second

// callFromIssuer opens the other direction for a join, because the issuer may be behind a NAT. meshd join sends its request
// to any member that calls. The issuer goes on calling afterwards, and so also finds the host's meshd when that starts.
func (m *membership) callFromIssuer(ctx context.Context) {
	endpoint, _ := underlayOf(m.host)
	if endpoint == "" || sleep.For(ctx, joinHeadStart) != nil {
		return
	}
	_, _ = m.issuer.Run(ctx, host.Command{Args: []string{"meshd", "connect", endpoint}}) // the join reports the outcome
}

// issuerUnreachable matches the error of meshd join for an issuer that does not respond.
var issuerUnreachable = regexp.MustCompile(`(?m)^error: .*(no path|deadline exceeded|timed out|timeout)`)

// refusal explains why the issuer refused a ticket. stderr contains no secret.
func (m *membership) refusal(stderr string) error {
	reason := strings.TrimPrefix(firstLine(stderr), "error: ")
	hint := "on " + m.issuer.Name() + ": meshd status"
	if strings.Contains(reason, " overlaps ") {
		hint = fmt.Sprintf("another nodeIP for %s in the inventory; an address stays with the member that had it first, until meshd remove on %s revokes that member", m.host.Name, m.issuer.Name())
	}
	return cli.Hint(fmt.Errorf("%s issues no ticket for %s: %s", m.issuer.Name(), m.host.Name, reason), hint)
}

func firstLine(s string) string {
	line, _, _ := strings.Cut(strings.TrimSpace(s), "\n")
	return line
}

// downWait is how long the issuer may still report a member as up after that member was reset. The issuer's
// probes need about four seconds to fail (docs/decisions/0004-path-probes.md).
const downWait = 15 * time.Second

// checkNameFree fails if another machine has the host's name in the mesh, because a ticket for that name would replace
// that machine.
//
// A member with both the host's name and its address is taken to be this host before a reinstallation, and a ticket may
// replace that member. checkNameFree waits until such a member is down, and fails if the member is still up at the deadline.
func (m *membership) checkNameFree(ctx context.Context, deadline time.Time) error {
	s, err := readStatus(ctx, m.issuer)
	if err != nil {
		return err
	}
	// An issuer that has restarted has no routes of a member that is down, so only the ledger shows the address.
	l, err := readLedger(ctx, m.issuer, "grants")
	if err != nil {
		return err
	}
	name := m.host.Name
	sameAddress := l.hasHost(m.host)
	taken := s.Self.Gateway == name || s.Self.Site == name // another machine has the name, here the issuer itself
	up := false                                            // the issuer still reports this host's former installation as up
	for _, p := range s.Peers {
		hasName := p.Gateway == name || p.Site == name
		gone := p.State == "left" || p.State == "expired" || p.State == "revoked"
		if !hasName || gone {
			continue
		}
		isThisHost := sameAddress && p.Gateway == p.Site // kubeinit makes each member a site of its own
		if !isThisHost {
			taken = true
		} else if p.State == "up" {
			up = true
		}
	}
	if !taken && !up {
		return nil
	}
	if !taken && time.Now().Before(deadline) {
		if err := sleep.For(ctx, reachPause); err != nil {
			return err
		}
		return m.checkNameFree(ctx, deadline)
	}
	return cli.Hint(fmt.Errorf("the mesh has a member or a site %s already, and it is another machine than the host %s", m.host.Name, m.host.Name),
		"rename the host in the inventory, or remove the other member: meshd status on "+m.issuer.Name()+" shows where it is")
}

// Verify observes again.
func (m *membership) Verify(ctx context.Context, h host.Host) error {
	changes, err := m.Observe(ctx, h)
	if err == nil && len(changes) > 0 {
		err = errors.New("meshd has no state")
	}
	return err
}

// Undo removes the state. The mesh keeps the name and the address for this host until RevokeHosts runs.
func (m *membership) Undo(ctx context.Context, _ host.Host) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	return intent.Restore(ctx)
}

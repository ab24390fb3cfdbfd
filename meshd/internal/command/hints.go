package command

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/monitor"
	"github.com/planetmesh/planetmesh/meshd/internal/proxy"
	"github.com/planetmesh/planetmesh/meshd/internal/routeset"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// explain adds a hint to err. A hint tells the user what to do next, and is printed after the error. An error from the
// daemon brings its own hint, and hintFor chooses the hint for a local error. p holds the paths that the command was
// given, so that a suggested command repeats them.
func explain(err error, p *paths) error {
	if err == nil || errors.Is(err, context.Canceled) {
		return err
	}
	if errors.Is(err, ctl.ErrOldDaemon) { // a new error drops the hints that the command has added, which do not apply
		return cli.Hint(errors.New(err.Error()), ctl.RestartCommand)
	}
	err = explainDefaultRoute(err)
	if remote, ok := errors.AsType[*ctl.Error](err); ok {
		return cli.Hint(err, remote.Hint) // the daemon knows its own paths
	}
	return cli.Hint(err, hintFor(err, p))
}

// refusedDefaultRoute matches the refusal of a default route, or of a half of one. It matches text, because the
// errors come from the configuration, from route sets and from the CA, also through the control socket.
var refusedDefaultRoute = regexp.MustCompile(`(^|[ "])(0\.0\.0\.0/[01]|128\.0\.0\.0/1|::/[01]|8000::/1|2000::/3)"? is `)

// explainDefaultRoute adds a hint about exit nodes if err refuses a default route.
func explainDefaultRoute(err error) error {
	if !refusedDefaultRoute.MatchString(err.Error()) {
		return err
	}
	return cli.Hint(err, "a default route through another site needs no prefix: name the prefixes of the LANs, and set offerExit and exitNode (docs/exit-nodes.md)")
}

// hintFor returns what the user should type or do about err, or "" if no fix is known.
func hintFor(err error, p *paths) string {
	if errs, ok := errors.AsType[conf.Faults](err); ok {
		return "meshd check " + textfmt.ShellWord(errs[0].File)
	}
	// The gateway would announce a prefix that is not granted. The hint names the list that has the prefix.
	if grant, ok := errors.AsType[*core.GrantError](err); ok {
		list := "\"announce\""
		if set, ok := errors.AsType[*routeset.Error](err); ok {
			list = "route set " + set.Name
		}
		if attached, ok := errors.AsType[*attach.Error](err); ok {
			list = "the prefixes of " + attached.Name
			if attached.List == "openvpn" {
				list += `, or "meshRoutes: true" from an entry without prefixes`
			}
		}
		return fmt.Sprintf("on an issuer, run meshd grants add NAME %v with the name of this gateway, and try again; or remove %v from %s",
			grant.Prefix, grant.Prefix, list)
	}
	if overlap, ok := errors.AsType[*core.OverlapError](err); ok {
		return fmt.Sprintf("renumber the LAN, or ask site %s to release %v; to keep both LANs, grant each site an unused prefix of that length, "+
			"and put \"map: {%v: THAT_PREFIX}\" into its meshd.yaml (docs/routing.md#overlapping-lans); "+
			"if both sites announce the prefix already, meshd routes shows which site owns it; "+
			"if it is the same LAN, join with --prefix none, and use meshd grants move", overlap.Site, overlap.Other, overlap.Prefix)
	}
	if settings, ok := errors.AsType[*core.SettingsError](err); ok {
		return "with --network host, run on the host: sysctl -w " + strings.Join(settings.Settings, " ") + "; /etc/sysctl.d keeps the settings. " +
			"For a container with a network of its own: docker run --sysctl " + strings.Join(settings.Settings, " --sysctl ")
	}
	if errors.Is(err, core.ErrNoStandby) {
		return "meshd status shows whether the standby gateway is up; it must announce the same prefixes, have a link to the LAN, and not be drained itself"
	}
	// Each function returns the hint for the errors of one subject, and "" for any other error.
	// The order matters: the specific causes come first, because hostFix matches general errors of the operating system.
	for _, findFix := range []func(error, *paths) string{proxyFix, attachmentFix, routeSetFix, socketFix, stateFix, ticketFix, hostFix} {
		if hint := findFix(err, p); hint != "" {
			return hint
		}
	}
	return ""
}

const secondGateway = "a second gateway on this host needs its own --state and --run, and its own \"port:\" and \"interface:\" in --config FILE"

// proxyFix covers the listeners of the proxy and of forwarded ports.
func proxyFix(err error, _ *paths) string {
	e, ok := errors.AsType[*proxy.Error](err)
	switch {
	case !ok:
		return ""
	case errors.Is(err, fs.ErrPermission):
		return "ports below 1024 need root; use a higher one for " + e.Key
	}
	return "give " + e.Key + " a port that no other process uses, on an address of this host"
}

// attachmentFix covers the interface and the socket of an attachment.
func attachmentFix(err error, _ *paths) string {
	attached, ok := errors.AsType[*attach.Error](err)
	switch {
	case !ok: // the error is not about an attachment
	case errors.Is(err, syscall.EADDRINUSE) && attached.List == "wireguard":
		return "ss -lunp shows which process has the port; or change \"port:\" of " + attached.Name
	case errors.Is(err, syscall.EADDRINUSE):
		return "ss -lunpt shows which process has the port; or change \"listen:\" of " + attached.Name
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return "ip address lists the addresses of this host; use one in \"listen:\" of " + attached.Name + ", or \":PORT\" for all of them"
	case errors.Is(err, fs.ErrExist):
		return "ip link shows the existing interface; change \"device:\" of " + attached.Name
	}
	return ""
}

// routeSetFix covers route sets.
func routeSetFix(err error, _ *paths) string {
	_, invalid := errors.AsType[*routeset.Fault](err)
	_, conflict := errors.AsType[*routeset.Error](err)
	switch {
	case invalid:
		return "meshd routeset --help shows the format"
	case conflict:
		return "nothing was changed; meshd routeset list shows the existing sets, ip route the routes of this host"
	case errors.Is(err, routeset.ErrUnknown):
		return "meshd routeset list"
	}
	return ""
}

// socketFix covers the control socket and its directory.
func socketFix(err error, p *paths) string {
	switch {
	case errors.Is(err, ctl.ErrNotRunning):
		if runFlag(p) == "" {
			return p.startCommand()
		}
		return "meshd run" + p.flags() + runFlag(p) + ", or start the Go program that serves this directory"
	case errors.Is(err, ctl.ErrInUse):
		return "meshd status" + runFlag(p) + " shows the running daemon; " + secondGateway
	case errors.Is(err, ctl.ErrExposed):
		return "use a dedicated directory, such as --run " + textfmt.ShellWord(filepath.Join(p.run, "meshd")) + ", or: chmod 700 " + textfmt.ShellWord(p.run)
	}
	return ""
}

// stateFix covers the state directory.
func stateFix(err error, p *paths) string {
	switch {
	case errors.Is(err, core.ErrNoState):
		return "meshd init" + p.flags() + " --mesh NAME --site SITE --prefix CIDR creates a mesh, meshd join" + p.flags() + " TICKET joins one"
	case errors.Is(err, core.ErrStateExists):
		return "meshd run" + p.flags() + " starts that gateway; if it was revoked, move " + textfmt.ShellWord(p.dir) + " away and join again; " + secondGateway
	case errors.Is(err, core.ErrStateInUse):
		return "meshd status shows the running daemon; " + secondGateway
	case errors.Is(err, core.ErrStateExposed):
		return "chmod 600 " + textfmt.ShellWord(p.dir) + "/*.key; if another user may have read the keys, move the state away and join again with a new ticket"
	case errors.Is(err, core.ErrStateCorrupt), isStateFile(err, p.dir) && errors.Is(err, fs.ErrNotExist):
		return "restore " + textfmt.ShellWord(p.dir) + " from a backup, or move it away and join again with a new ticket"
	case errors.Is(err, core.ErrRecoveryUnfinished):
		return "free space in " + textfmt.ShellWord(p.dir) + "; meshd status warns until the recovery is finished"
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT):
		return "df -h " + textfmt.ShellWord(p.dir) + " shows the file system that is full; nothing was changed"
	case errors.Is(err, syscall.EROFS) && os.Getenv("INVOCATION_ID") != "": // set by systemd
		return "the unit makes the file system read-only; add ReadWritePaths=" + p.dir + " to [Service] with systemctl edit meshd"
	case errors.Is(err, syscall.EROFS):
		return "use a writable --state DIR"
	case isStateFile(err, p.dir) && errors.Is(err, fs.ErrPermission) && os.Geteuid() == 0: // the unit drops CAP_DAC_OVERRIDE
		return "root must be the owner of " + textfmt.ShellWord(p.dir) + " and its files, also after a restore: chown -R root: " + textfmt.ShellWord(p.dir)
	case isStateFile(err, p.dir) && errors.Is(err, fs.ErrPermission):
		return "run this as the owner of " + textfmt.ShellWord(p.dir) + ", usually root (sudo)"
	}
	return ""
}

// isStateFile reports whether err is about dir or a file in it.
func isStateFile(err error, dir string) bool {
	e, ok := errors.AsType[*fs.PathError](err)
	return ok && dir != "" && (e.Path == dir || filepath.Dir(e.Path) == dir)
}

// ticketFix covers joining and the CA.
func ticketFix(err error, _ *paths) string {
	switch {
	case errors.Is(err, core.ErrTicketRefused) && strings.Contains(err.Error(), "no space left on device"): // the issuer sends only text
		return "the issuer's disk is full; when it has space, join again with the same ticket"
	case errors.Is(err, core.ErrTicketExpired), errors.Is(err, core.ErrTicketUsed), errors.Is(err, core.ErrTicketRefused):
		return "ask for a new ticket (meshd ticket on an issuer)"
	case errors.Is(err, core.ErrPoolExhausted):
		return "try again when members have stopped, or ask for a ticket with a larger pool"
	case errors.Is(err, core.ErrEphemeralEnded):
		return "join again: meshd join - && meshd run"
	case errors.Is(err, core.ErrNotIssuer):
		return "run this on an issuer: where meshd init was run, or a gateway that meshd issuer list names"
	case errors.Is(err, core.ErrNoAuthority):
		return "run this on the gateway where meshd authority show finds the root CA key; if the key is offline: meshd certificate request --help"
	case errors.Is(err, core.ErrUnknownGateway):
		return "meshd status lists sites and gateways"
	case errors.Is(err, core.ErrNoPath):
		return "check that the gateway runs (meshd status there) and that no firewall blocks UDP to its address"
	}
	return ""
}

// hostFix covers errors of the operating system.
func hostFix(err error, _ *paths) string {
	switch {
	case errors.Is(err, monitor.ErrListen):
		return "ss -ltnp lists the TCP ports in use; give \"metrics:\" or --metrics a free port above 1023"
	case errors.Is(err, syscall.EADDRINUSE):
		return "ss -lunp shows which process has the port; or set another \"port:\" in the configuration"
	case errors.Is(err, fs.ErrExist), errors.Is(err, syscall.EBUSY):
		return "ip link shows the existing interface; set another \"interface:\" in the configuration"
	case errors.Is(err, fs.ErrPermission) && os.Geteuid() != 0:
		return "run this as root (sudo)"
	case errors.Is(err, fs.ErrPermission):
		return "give the process CAP_NET_ADMIN and access to /dev/net/tun, or set \"device: netstack\", which needs neither and offers a proxy"
	case inputerr.CodeOf(err) == inputerr.NFTables:
		return nftablesHint
	case errors.Is(err, errors.ErrUnsupported) && inputerr.CodeOf(err) == inputerr.KernelDatapath:
		return "modprobe wireguard; on a kernel without that module set \"datapath: wireguard-go\" or \"datapath: userspace\""
	case errors.Is(err, errors.ErrUnsupported) && inputerr.CodeOf(err) == inputerr.Shaping:
		return "set \"datapath: userspace\" and restart meshd; a reload does not change the data path"
	case errors.Is(err, errors.ErrUnsupported) && inputerr.CodeOf(err) == inputerr.LeafDevice:
		return "set \"device: netstack\", or run with --device netstack"
	case errors.Is(err, errors.ErrUnsupported):
		return "routing a LAN needs \"device: tun\" and a kernel with TUN support (modprobe tun)"
	}
	return ""
}

// isTimeout reports whether err is a network timeout.
func isTimeout(err error) bool {
	e, ok := errors.AsType[net.Error](err)
	return ok && e.Timeout()
}

// explainIssuer is explain with hints for the daemon's responses 404 (notFound) and 409
// (conflict).
func explainIssuer(err error, p *paths, notFound, conflict string) error {
	if remote, ok := errors.AsType[*ctl.Error](err); ok {
		switch remote.Status {
		case http.StatusNotFound:
			return cli.Hint(err, notFound)
		case http.StatusConflict:
			return cli.Hint(err, conflict)
		}
	}
	return explain(err, p)
}

const nftablesHint = "use Linux 5.12 or newer with the modules nf_tables and nft_ct (on OpenWrt, kmod-nft-core); " +
	"or set \"device: netstack\" and proxyLAN, which need no nftables"

package command

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/monitor"
	"github.com/planetmesh/planetmesh/meshd/internal/proxy"
	"github.com/planetmesh/planetmesh/meshd/internal/routeset"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestEveryKnownErrorHasAFix(t *testing.T) {
	p := &paths{config: "m.yaml", state: "s", run: "r", dir: "/srv/s"}
	prefix := netip.MustParsePrefix("10.0.0.0/8")
	for _, tt := range []struct {
		err  error
		want string // in the hint
	}{
		{conf.Faults{{File: "m.yaml", Problem: "wrong"}}, "meshd check m.yaml"},
		{&core.GrantError{Prefix: prefix}, "remove 10.0.0.0/8 from"},
		{&attach.Error{Name: "r30", Err: &core.GrantError{Prefix: prefix}}, "remove 10.0.0.0/8 from the prefixes of r30"},
		{&routeset.Error{Name: "pods", Err: &core.GrantError{Prefix: prefix}}, "remove 10.0.0.0/8 from route set pods"},
		{&core.GrantError{Prefix: prefix}, "on an issuer, run meshd grants add NAME 10.0.0.0/8"},
		{&routeset.Error{Name: "pods", Err: errors.New("x")}, "nothing was changed"},
		{&routeset.Fault{Name: "pods"}, "meshd routeset --help"},
		{routeset.ErrUnknown, "meshd routeset list"},
		{&attach.Error{Name: "r30", Err: syscall.EADDRINUSE}, "\"listen:\" of r30"},
		{&attach.Error{List: "wireguard", Name: "phone", Err: syscall.EADDRINUSE}, "\"port:\" of phone"},
		{&attach.Error{Name: "r30", Err: syscall.EADDRNOTAVAIL}, "\"listen:\" of r30"},
		{&attach.Error{Name: "r30", Err: os.ErrExist}, "\"device:\" of r30"},
		{&attach.Error{Name: "r30", Err: errors.ErrUnsupported}, "modprobe tun"},
		{&core.OverlapError{Prefix: prefix, Other: prefix, Site: "20"}, "ask site 20 to release 10.0.0.0/8"},
		{&core.SettingsError{Settings: []string{"a=1", "b=1"}, Err: syscall.EROFS}, "with --network host, run on the host: sysctl -w a=1 b=1;"},
		{&core.SettingsError{Settings: []string{"a=1", "b=1"}, Err: syscall.EROFS}, "docker run --sysctl a=1 --sysctl b=1"},
		{fmt.Errorf("%w: write: no space left on device", core.ErrTicketRefused), "with the same ticket"},
		{ctl.ErrNotRunning, "meshd run --config m.yaml --state s --run r"},
		{ctl.ErrInUse, "meshd status --run r"},
		{ctl.ErrExposed, "chmod 700 r"},
		{core.ErrNoState, "meshd join --config m.yaml --state s TICKET joins one"},
		{core.ErrStateExists, "meshd run --config m.yaml --state s"},
		{core.ErrStateInUse, "its own --state and --run, and its own \"port:\" and \"interface:\""},
		{errors.Join(monitor.ErrListen, syscall.EADDRINUSE), "--metrics a free port"},
		{&proxy.Error{Key: "forward[0]", Err: syscall.EADDRINUSE}, "give forward[0] a port"},
		{&proxy.Error{Key: "proxy", Err: syscall.EACCES}, "use a higher one for proxy"},
		{core.ErrStateExposed, "chmod 600 /srv/s/*.key"},
		{core.ErrStateCorrupt, "restore /srv/s"},
		{&fs.PathError{Op: "open", Path: "/srv/s/link.key", Err: syscall.ENOENT}, "restore /srv/s"},
		{&fs.PathError{Op: "open", Path: "/srv/s/link.key", Err: syscall.EACCES}, "owner of /srv/s"},
		{&fs.PathError{Op: "write", Path: "/srv/s/.records.1", Err: syscall.ENOSPC}, "df -h /srv/s"},
		{&fs.PathError{Op: "write", Path: "/srv/s/.records.1", Err: syscall.EDQUOT}, "df -h /srv/s"},
		{errors.Join(core.ErrRecoveryUnfinished, syscall.ENOSPC), "until the recovery is finished"},
		{syscall.EROFS, "writable"},
		{core.ErrTicketExpired, "new ticket"},
		{core.ErrTicketUsed, "new ticket"},
		{core.ErrTicketRefused, "new ticket"},
		{core.ErrNotIssuer, "where meshd init was run"},
		{core.ErrUnknownGateway, "meshd status lists"},
		{core.ErrNoPath, "meshd status there"},
		{&net.OpError{Op: "listen", Err: os.NewSyscallError("bind", syscall.EADDRINUSE)}, "ss -lunp"},
		{os.ErrExist, "ip link"},
		{syscall.EBUSY, "ip link"},
		{os.ErrPermission, "root"},
		{errors.ErrUnsupported, "modprobe tun"},
		{inputerr.NFTables.Errorf("device tun: %w", errors.ErrUnsupported), "nf_tables"},
		{core.Config{Device: core.DeviceTUN, Datapath: core.DatapathKernel, Shaping: core.Shaping{Auto: true}}.Validate(),
			"\"datapath: userspace\" and restart"},
		{inputerr.KernelDatapath.Errorf("datapath kernel: %w", errors.ErrUnsupported), "modprobe wireguard"},
	} {
		got := hintFor(fmt.Errorf("do it: %w", tt.err), p)
		if os.Geteuid() == 0 && errors.Is(tt.err, os.ErrPermission) && tt.want == "root" {
			tt.want = "CAP_NET_ADMIN"
		}
		if !strings.Contains(got, tt.want) {
			t.Errorf("fix of %v is %q, want %q in it", tt.err, got, tt.want)
		}
	}
}

func TestHintReplacesEachKindOfLostTicket(t *testing.T) {
	gateway := core.TicketStatus{Gateway: "gw-lab"}
	pool := core.TicketStatus{Gateway: "ci", Uses: core.UnlimitedUses}
	for _, tickets := range [][]core.TicketStatus{nil, {gateway}, {pool}, {gateway, pool}} {
		hint := lostAnswerHint(tickets)
		for advice, name := range map[string]string{"--new-tickets": gateway.Gateway, "meshd tickets cancel": pool.Gateway} {
			want := slices.ContainsFunc(tickets, func(t core.TicketStatus) bool { return t.Gateway == name })
			if strings.Contains(hint, advice) != want {
				t.Errorf("want %q in the hint for %v: %t, got %q", advice, tickets, want, hint)
			}
		}
	}
}

func TestExplainLeavesAloneWhatNeedsNoFix(t *testing.T) {
	p := new(paths)
	if err := explain(nil, p); err != nil {
		t.Errorf("no error became %v", err)
	}
	if err := explain(context.Canceled, p); !errors.Is(err, context.Canceled) {
		t.Errorf("interruption became %v", err)
	}
	if got := hintFor(errors.New("something"), p); got != "" {
		t.Errorf("unknown error has the fix %q", got)
	}
	remote := explain(&ctl.Error{Message: "m", Hint: "from there"}, p)
	hinted, ok := errors.AsType[*cli.Error](remote)
	if !ok || hinted.Hint != "from there" {
		t.Errorf("error of the daemon became %#v, want its own hint", remote)
	}
}

package apiproxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"strings"
)

// Where things are on a host.
const (
	UnitName     = "kubeinit-apiproxy.service"
	UnitFile     = "/etc/systemd/system/" + UnitName
	ConfigFile   = "/etc/kubeinit/apiproxy.json"
	LearnedFile  = "/etc/kubeinit/apiproxy-learned.json"
	IdentityFile = "/var/lib/kubelet/pki/kubelet-client-current.pem" // of the kubelet
	StatusSocket = "/run/kubeinit-apiproxy/status.sock"
	// Port is where the proxy listens on loopback; API servers have 6443.
	Port = 7443
)

// What both units are kept from, in two parts between which they differ.
const (
	sandbox = `NoNewPrivileges=yes
LockPersonality=yes
MemoryDenyWriteExecute=yes
PrivateDevices=yes
PrivateTmp=yes
ProtectClock=yes
ProtectControlGroups=yes
ProtectHome=yes
ProtectHostname=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
ProtectKernelTunables=yes
ProtectProc=invisible
ProtectSystem=strict
`
	systemCalls = `SystemCallArchitectures=native
SystemCallErrorNumber=EPERM
SystemCallFilter=@system-service
SystemCallFilter=~@privileged @resources
`
)

// checkProgram refuses paths that cannot stand in a unit.
func checkProgram(binary string) error {
	if !filepath.IsAbs(binary) || strings.ContainsAny(binary, " \t\n\"'\\%$;") {
		return fmt.Errorf("program %q: want an absolute path without special characters", binary)
	}
	return nil
}

// Unit returns the text of the unit that runs "binary agent apiproxy
// ConfigFile". The error says that a path cannot stand in a unit.
//
// The proxy has no privileges and writes nothing but its status socket. The binary and ConfigFile must be
// world-readable. Everything here is understood by systemd 252. StartLimitIntervalSec=0: whatever goes wrong, the
// host is never without a proxy for longer than it takes.
func Unit(binary string) (string, error) {
	if err := checkProgram(binary); err != nil {
		return "", err
	}
	return fmt.Sprintf(`# written by kubeinit; changes are overwritten
[Unit]
Description=Way to the nearest API server of the cluster
Documentation=https://github.com/planetmesh/planetmesh
After=network.target
Before=kubelet.service
StartLimitIntervalSec=0

[Service]
Type=notify
ExecStart=%s agent apiproxy %s
Restart=always
RestartSec=500ms
TimeoutStartSec=30s
TimeoutStopSec=10s
RuntimeDirectory=%s
UMask=0077
LimitNOFILE=16384
Environment=GOMEMLIMIT=96MiB

DynamicUser=yes
CapabilityBoundingSet=
AmbientCapabilities=
`+sandbox+`RemoveIPC=yes
RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
`+systemCalls+`
[Install]
WantedBy=multi-user.target
`, binary, ConfigFile, filepath.Base(filepath.Dir(StatusSocket))), nil
}

// Where the units are that learn.
const (
	LearnService     = "kubeinit-apiproxy-learn.service"
	LearnServiceFile = "/etc/systemd/system/" + LearnService
	LearnTimer       = "kubeinit-apiproxy-learn.timer"
	LearnTimerFile   = "/etc/systemd/system/" + LearnTimer
)

// LearnUnits returns the texts of the unit that runs "binary agent apiproxy learn
// ConfigFile" and of its timer. The error says that a path cannot stand in a unit.
//
// It is root's, to read the kubelet's certificate, without any further privilege,
// and can write only beside ConfigFile. What is started every minute stays out of
// the log unless something is remarkable.
func LearnUnits(binary string) (service, timer string, err error) {
	if err := checkProgram(binary); err != nil {
		return "", "", err
	}
	service = fmt.Sprintf(`# written by kubeinit; changes are overwritten
[Unit]
Description=Learn which API servers the cluster has
Documentation=https://github.com/planetmesh/planetmesh

[Service]
Type=oneshot
ExecStart=%s agent apiproxy learn %s
TimeoutStartSec=30s
SyslogLevel=warning
LogLevelMax=notice
Environment=GOMEMLIMIT=32MiB

CapabilityBoundingSet=
`+sandbox+`ReadWritePaths=%s
RestrictAddressFamilies=AF_INET AF_INET6
RestrictNamespaces=yes
RestrictRealtime=yes
`+systemCalls+``, binary, ConfigFile, filepath.Dir(LearnedFile))
	timer = `# written by kubeinit; changes are overwritten
[Unit]
Description=Learn every minute which API servers the cluster has

[Timer]
OnActiveSec=30s
OnUnitInactiveSec=60s
RandomizedDelaySec=10s
AccuracySec=5s

[Install]
WantedBy=timers.target
`
	return service, timer, nil
}

// Main is "kubeinit agent apiproxy FILE", which serves until ctx ends, "kubeinit
// agent apiproxy learn FILE", which is Learn, and "kubeinit agent apiproxy status
// SOCKET", which prints the status as JSON. It logs to stderr, as the journal has the time already without it.
func Main(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	switch {
	case len(args) == 1:
		return Run(ctx, args[0], logTo(stderr))
	case len(args) == 2 && args[0] == "learn":
		return Learn(ctx, args[1], logTo(stderr))
	case len(args) == 2 && args[0] == "status":
		s, err := ReadStatus(ctx, args[1])
		if err != nil {
			return err
		}
		_, err = stdout.Write(indented(s))
		return err
	}
	return errors.New("want the path of a configuration file, learn and this path, or status and the path of a socket")
}

func logTo(w io.Writer) *slog.Logger {
	return slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{ReplaceAttr: withoutTime}))
}

func withoutTime(groups []string, a slog.Attr) slog.Attr {
	if len(groups) == 0 && a.Key == slog.TimeKey {
		return slog.Attr{}
	}
	return a
}

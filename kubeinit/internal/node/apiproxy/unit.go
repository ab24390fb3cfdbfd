package apiproxy

import (
	"fmt"
	"path/filepath"
	"strings"
)

// These are the proxy's unit, files and port on a host.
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

// These are the hardening directives that the proxy's unit and the learner's unit share. Each unit puts directives of its
// own between the two parts.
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

// checkProgram refuses a path that is relative, or that would need quoting in a unit file.
func checkProgram(binary string) error {
	if !filepath.IsAbs(binary) || strings.ContainsAny(binary, " \t\n\"'\\%$;") {
		return fmt.Errorf("program %q: want an absolute path without special characters", binary)
	}
	return nil
}

// Unit returns the text of the systemd unit that runs "binary agent apiproxy ConfigFile". It fails if the path binary
// cannot be written in a unit file.
//
// The proxy has no privileges and writes nothing but its status socket. The binary and ConfigFile must be
// world-readable. systemd 252 supports all directives of the unit. With StartLimitIntervalSec=0, systemd never stops
// restarting the proxy, so a host lacks its proxy only as long as a fault lasts.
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

// These are the names and files of the units that run Learn.
const (
	LearnService     = "kubeinit-apiproxy-learn.service"
	LearnServiceFile = "/etc/systemd/system/" + LearnService
	LearnTimer       = "kubeinit-apiproxy-learn.timer"
	LearnTimerFile   = "/etc/systemd/system/" + LearnTimer
)

// LearnUnits returns the texts of the unit that runs "binary agent apiproxy learn ConfigFile", and of its timer. It fails
// if the path binary cannot be written in a unit file.
//
// The service runs as root, so that it can read the kubelet's certificate. It has no capabilities, and can write only in
// the directory of ConfigFile. Because the service starts every minute, its routine messages are kept out of the log.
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

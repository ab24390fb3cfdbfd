// Package meshunit has the systemd unit that runs a gateway. meshd prints the unit, the packages contain what meshd
// prints, and kubeinit writes the unit on hosts.
package meshunit

import "strings"

// Name is what the unit is called.
const Name = "meshd.service"

// Program is the default path of meshd.
const Program = "/usr/local/bin/meshd"

// text is the unit, with PROGRAM in place of the path of meshd. Some of its settings need a reason:
//   - RestartSec keeps systemd from giving up, because systemd starts a unit at most five times in ten seconds
//     (DefaultStartLimitBurst in systemd-system.conf(5)).
//   - The runtime directories are preserved, because other WireGuard programs have their sockets in /run/wireguard too.
//   - ProtectKernelTunables is left out, because it would also make /proc/sys/net read-only.
const text = `[Unit]
Description=Planetmesh gateway
Documentation=man:meshd(8)
Wants=network-online.target
After=network-online.target
Wants=meshd-killswitch.service
After=meshd-killswitch.service

[Service]
Type=notify
ExecStart=PROGRAM run
ExecReload=PROGRAM reload
# The log has its own levels. Any other line on standard error is an error.
StandardOutput=null
StandardError=journal
SyslogLevel=err
Restart=on-failure
RestartSec=5
WatchdogSec=60
# At a restart, the next process takes over the interface and the sockets.
RestartKillSignal=SIGUSR2
FileDescriptorStoreMax=16
RuntimeDirectory=meshd wireguard
RuntimeDirectoryMode=0700
RuntimeDirectoryPreserve=yes
StateDirectory=meshd
StateDirectoryMode=0700

# Sandbox. A state directory other than /var/lib/meshd needs ReadWritePaths= in a drop-in.
CapabilityBoundingSet=CAP_NET_ADMIN CAP_NET_RAW CAP_NET_BIND_SERVICE CAP_DAC_READ_SEARCH
NoNewPrivileges=yes
ProtectSystem=strict
ProtectHome=read-only
ReadOnlyPaths=/sys /proc/sys -/proc/sysrq-trigger -/proc/irq -/proc/bus
ReadWritePaths=/proc/sys/net
DevicePolicy=closed
DeviceAllow=/dev/net/tun rw
ProtectClock=yes
ProtectControlGroups=yes
ProtectKernelLogs=yes
ProtectKernelModules=yes
RestrictAddressFamilies=AF_INET AF_INET6 AF_NETLINK AF_PACKET AF_UNIX
RestrictNamespaces=yes
RestrictRealtime=yes
RestrictSUIDSGID=yes
LockPersonality=yes
MemoryDenyWriteExecute=yes
SystemCallArchitectures=native
SystemCallFilter=@system-service
SystemCallErrorNumber=EPERM
UMask=0077

[Install]
WantedBy=multi-user.target
`

// Text is the unit for a program, which is an absolute path.
func Text(program string) string {
	return strings.ReplaceAll(text, "PROGRAM", quoted(program))
}

// WritableDropIn returns a systemd drop-in that lets meshd write in dirs despite the unit's sandbox, even to files that
// belong to other users. The "-" before a path makes systemd ignore a directory that does not exist.
func WritableDropIn(dirs []string) string {
	lines := []string{"# meshd writes the status file and the pool file of an OpenVPN server.", "[Service]"}
	for _, dir := range dirs {
		lines = append(lines, "ReadWritePaths="+quoted("-"+dir))
	}
	return strings.Join(lines, "\n") + "\nCapabilityBoundingSet=CAP_DAC_OVERRIDE\n"
}

// KillSwitchName is the unit that keeps the packets for other sites, and those for an exit node, off the uplinks between a
// boot and the start of the gateway.
//
// The gateway's unit (Name) pulls this unit in, so this unit is not enabled itself.
const KillSwitchName = "meshd-killswitch.service"

// InstallKillSwitch is the shell command that installs that unit on a host without the package.
const InstallKillSwitch = "meshd unit --killswitch > /etc/systemd/system/" + KillSwitchName

// killSwitchText is the unit KillSwitchName, with PROGRAM in place of the path of meshd.
//
// The unit must run before the network comes up. Network managers start after network-pre.target (systemd.special(7)),
// and some of them before sysinit.target, so the unit has no default dependencies. The unit runs after nftables.service,
// which flushes the ruleset, and again whenever that service restarts or reloads. firewalld leaves other tables alone.
const killSwitchText = `[Unit]
Description=Planetmesh protection against unencrypted packets
Documentation=man:meshd(8)
DefaultDependencies=no
Wants=network-pre.target
Before=network-pre.target shutdown.target
After=local-fs.target nftables.service
Conflicts=shutdown.target
PartOf=nftables.service
ReloadPropagatedFrom=nftables.service

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=PROGRAM killswitch
ExecReload=PROGRAM killswitch
TimeoutStartSec=30
CapabilityBoundingSet=CAP_NET_ADMIN CAP_DAC_READ_SEARCH
NoNewPrivileges=yes
ProtectSystem=yes
RestrictAddressFamilies=AF_NETLINK AF_UNIX
`

// KillSwitchText is the unit KillSwitchName for a program, which is an absolute path.
func KillSwitchText(program string) string {
	return strings.ReplaceAll(killSwitchText, "PROGRAM", quoted(program))
}

// quoted writes a path as the first word of ExecStart= (systemd.service(5), Command lines;
// systemd.syntax(7), Quoting).
func quoted(path string) string {
	path = strings.NewReplacer("%", "%%", `\`, `\\`, `"`, `\"`).Replace(path)
	if strings.ContainsAny(path, " \t\"'\\;") {
		return `"` + path + `"`
	}
	return path
}

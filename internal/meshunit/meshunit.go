// Package meshunit has the systemd unit that runs a gateway: meshd prints it, and
// kubeinit writes it on hosts.
package meshunit

import "strings"

// Name is what the unit is called.
const Name = "meshd.service"

// Program is the default path of meshd.
const Program = "/usr/local/bin/meshd"

// RestartSec keeps the unit from giving up: systemd starts one at most five times in
// ten seconds (DefaultStartLimitBurst in systemd-system.conf(5)). RestartKillSignal
// keeps packets for other sites from leaving unencrypted during a restart.
const text = `[Unit]
Description=Planetmesh gateway
Wants=network-online.target
After=network-online.target

[Service]
ExecStart=PROGRAM run
ExecReload=/bin/kill -HUP $MAINPID
Restart=on-failure
RestartSec=5
RestartKillSignal=SIGUSR2
RuntimeDirectory=meshd
RuntimeDirectoryMode=0700
StateDirectory=meshd
StateDirectoryMode=0700

[Install]
WantedBy=multi-user.target
`

// Text is the unit for a program, which is an absolute path.
func Text(program string) string {
	return strings.Replace(text, "PROGRAM", quoted(program), 1)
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

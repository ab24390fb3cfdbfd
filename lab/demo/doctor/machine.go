package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/meshlab"
)

// systemctl stands in for systemd, which a network namespace does not have, so that doctor's commands run as printed.
const systemctl = `#!/bin/sh
cd "$(dirname "$0")/.." || exit
runs() { [ -e pid ] && grep -qs '^State:.[^Z]' /proc/"$(cat pid)"/task/*/status; }
case $1 in stop | restart)
	if runs; then kill "$(cat pid)"; kill -CONT "$(cat pid)"; fi
	while runs; do sleep 0.1; done
esac
case $1 in start | restart | enable)
	runs || { meshd run --config "$PWD/meshd.yaml" </dev/null >>log 2>&1 & echo $! >pid; }
	until meshd status >/dev/null 2>&1; do runs || { tail -n 5 log >&2; exit 1; }; done
esac
`

// install makes each gateway look like a machine with the package: meshd in the path, a service, and the default state
// directory on a small file system. The mounts are those of one host of the laboratory, and end with it.
func (d *demo) install(ctx context.Context, meshd string) error {
	meshlab.Section(d.out, "three sites join; lagos has keepHost, so its administrator enables forwarding")
	meshd, err := filepath.Abs(meshd)
	if err != nil {
		return err
	}
	for i, s := range d.Sites {
		gateway, config := d.World().Host("gw-"+s.Name), "log: {level: info}\n"
		enrol := fmt.Sprintf("meshd init --mesh acme --site %s --prefix 10.0.1.0/24", s.Name)
		if i > 0 {
			ticket, err := d.sh(ctx, "gw-zurich", fmt.Sprintf("meshd ticket --relay --site %s --prefix 10.0.%d.0/24 2>/dev/null", s.Name, i+1))
			if err := errors.Join(err, gateway.WriteFile("ticket", []byte(ticket), 0o600)); err != nil {
				return err
			}
			enrol = "meshd join - <ticket"
		}
		if s.Name == "lagos" {
			config, enrol = config+"keepHost: true\n", "sysctl -w net.ipv4.ip_forward=1; "+enrol
		}
		if err := errors.Join(gateway.WriteFile("bin/systemctl", []byte(systemctl), 0o755), gateway.WriteFile("bin/meshd", nil, 0o755),
			gateway.WriteFile("meshd.yaml", []byte(config), 0o644), gateway.WriteFile("/run/systemd/system/meshd.service", nil, 0o644)); err != nil {
			return err
		}
		if _, err := gateway.Run(ctx, "mount", "--bind", meshd, "bin/meshd"); err != nil {
			return err
		}
		if _, err := d.sh(ctx, gateway.Name(), `mount -t tmpfs tmpfs /var/lib; mkdir /var/lib/meshd; mount -t tmpfs -o size=4m,mode=700 tmpfs /var/lib/meshd
			`+enrol+"; systemctl start meshd"); err != nil {
			return err
		}
	}
	return d.await(ctx, func() error { return d.connected(ctx) })
}

const setPath = `PATH=$PWD/bin:$PATH:/usr/sbin:/sbin; `

// sh runs commands on a host, up to the first that fails.
func (d *demo) sh(ctx context.Context, host, commands string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, testwait.Deadline)
	defer cancel()
	return d.World().Host(host).Run(ctx, "sh", "-ec", setPath+commands)
}

// paste runs one of doctor's commands. One that asks for confirmation gets a terminal and a "yes".
func (d *demo) paste(ctx context.Context, host, command string) error {
	if strings.HasPrefix(command, "meshd issuer add") {
		command = "echo yes | SHELL=/bin/sh script -qec '" + command + "' /dev/null"
	}
	_, err := d.sh(ctx, host, command)
	return err
}

// report is the output of meshd doctor, read as an operator would.
type report struct {
	text     string
	findings []finding
	failed   []string // stages
}

type finding struct {
	check, host, command string
	note                 bool
}

var findingText = regexp.MustCompile(`(?m)^(warning|note) +(\S+)\n(?:  .*\n)*?(?:  run on (.+):\n +(.+)\n)?\n`)

var failedStage = regexp.MustCompile(`(?m)^failed +(\S+)`)

func (d *demo) doctor(ctx context.Context, host, args string) (report, error) {
	out, err := d.World().Host(host).Command(ctx, "sh", "-c", setPath+"exec meshd doctor "+args).CombinedOutput()
	r, warnings := report{text: string(out)}, false
	for _, m := range findingText.FindAllStringSubmatch(r.text, -1) {
		r.findings = append(r.findings, finding{check: m[2], host: m[3], command: m[4], note: m[1] == "note"})
		warnings = warnings || m[1] == "warning"
	}
	for _, m := range failedStage.FindAllStringSubmatch(r.text, -1) {
		r.failed = append(r.failed, m[1])
	}
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 3 && warnings || err == nil && !warnings {
		return r, nil
	}
	return r, fmt.Errorf("meshd doctor %s on %s ended with %v:\n%s", args, host, err, out)
}

func (r report) has(check string, note bool) bool {
	for _, f := range r.findings {
		if f.check == check && f.note == note {
			return true
		}
	}
	return false
}

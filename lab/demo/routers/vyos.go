//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// prepareRouter gives podman private directories, and sets what VyOS sets at boot: forwarding, a setgid /config, and
// chains that exempt all packets from conntrack (data/templates/conntrack/nftables-ct.j2 of vyos-1x 1.4.0).
const prepareRouter = `
for dir in /var/lib /var/tmp /dev/shm /etc/cni; do [ ! -d $dir ] || mount -t tmpfs none $dir; done
mkdir -m 2775 /run/config
sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
for family in ip ip6; do
	nft "table $family vyos_conntrack { chain FW_CONNTRACK { }; }"
	for hook in prerouting output; do
		nft "table $family vyos_conntrack { chain at-$hook { type filter hook $hook priority -300; jump FW_CONNTRACK; notrack; }; }"
	done
done`

// vyosRouter follows the output of meshd vyos --container.
type vyosRouter struct {
	*lab
	recipe string
	cgroup string // the parent of the containers
}

func (l *lab) testVyOS(ctx context.Context) error {
	recipe, err := l.Meshd(ctx, founder, "vyos", "--container")
	if err != nil {
		return err
	}
	v := &vyosRouter{
		lab:    l,
		recipe: strings.NewReplacer(" /config/", " /run/config/", "'/config/", "'/run/config/", " /tmp/", " "+l.dist+"/").Replace(recipe),
		cgroup: fmt.Sprint("planetmesh-routers-", os.Getpid()),
	}
	if err := l.Shell(ctx, router, prepareRouter); err != nil {
		return err
	}
	err = harness.Steps(ctx, v.join, v.start, v.reachHeadquarters, v.healthy, v.enforceACL, v.stop, v.restart)
	ctx = context.WithoutCancel(ctx)
	if err != nil {
		log, _ := v.sh(ctx, "podman logs --tail 30 meshd", "") // only adds to the error
		err = fmt.Errorf("%w\n%s", err, log)
	}
	_, removal := v.sh(ctx, "podman rm --force --ignore meshd; find /sys/fs/cgroup -depth -type d -regex '.*/"+v.cgroup+`\(/.*\)?' -delete`, "")
	return errors.Join(err, removal)
}

// sh runs a command of the router. The router has no systemd, and its disk is a tmpfs.
func (v *vyosRouter) sh(ctx context.Context, command, input string) (string, error) {
	const podman = `podman() { command podman --runtime runc --storage-driver vfs --cgroup-manager cgroupfs --events-backend none "$@"; }; `
	script := strings.Replace(command, "podman run ", "podman run --pull never --log-driver k8s-file --ulimit host --cgroup-parent /"+v.cgroup+" ", 1)
	cmd := v.router().Command(ctx, "sh", "-ec", podman+script)
	cmd.Stdin = strings.NewReader(input)
	var notes strings.Builder
	cmd.Stderr = &notes
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w: %s%s", command, err, out, &notes)
	}
	return string(out), nil
}

// matches returns the groups of each line of the recipe that matches.
func (v *vyosRouter) matches(pattern string) [][]string {
	return regexp.MustCompile("(?m)^"+pattern+"$").FindAllStringSubmatch(v.recipe, -1)
}

// join runs the commands for operational mode.
func (v *vyosRouter) join(ctx context.Context) error {
	for _, m := range v.matches(`sudo (.*)`) {
		fmt.Fprintln(v.out, m[0])
		if _, err := v.sh(ctx, m[1], v.ticket+"\n"); err != nil {
			return err
		}
	}
	return nil
}

// start runs the container with the flags that VyOS derives from the commands and from its defaults
// (generate_run_arguments in src/conf_mode/container.py of vyos-1x 1.4.0).
func (v *vyosRouter) start(ctx context.Context) error {
	flags := []string{"--cgroups=no-conmon --detach --interactive --tty --replace --cpus 0 --memory 512m --shm-size 64m --restart on-failure --name meshd"}
	if _, err := os.Stat("/sys/fs/cgroup/cgroup.controllers"); err == nil { // with cgroup v1, podman refuses this flag
		flags = append(flags, "--memory-swap 0")
	}
	var image, source string
	for _, m := range v.matches(`set container name meshd (\S+)(?: \w+ (source|destination))?(?: '(.*)')?.*`) {
		value := m[3]
		switch strings.TrimSpace(m[1] + " " + m[2]) {
		case "image":
			image = value
		case "allow-host-networks":
			flags = append(flags, "--net host")
		case "capability":
			flags = append(flags, "--cap-add="+strings.ToUpper(strings.ReplaceAll(value, "-", "_")))
		case "device source", "volume source":
			source = value
		case "device destination":
			flags = append(flags, "--device="+source+":"+value)
		case "volume destination":
			flags = append(flags, "--volume "+source+":"+value+":rw,rprivate")
		default:
			return fmt.Errorf("the flags for %q are not known", m[0])
		}
	}
	command := "podman run " + strings.Join(flags, " ") + " " + image
	fmt.Fprintln(v.out, command)
	_, err := v.sh(ctx, command, "")
	return err
}

func (v *vyosRouter) stop(ctx context.Context) error {
	const cleanup = "podman run --rm --net host --cap-add NET_ADMIN --volumes-from meshd $(podman inspect -f {{.ImageName}} meshd) cleanup"
	_, err := v.sh(ctx, "podman stop -t 60 meshd && "+cleanup+" && podman rm meshd", "")
	return err
}

func (v *vyosRouter) reachHeadquarters(ctx context.Context) error {
	return v.transfer(ctx, "branch", "hq")
}

func (v *vyosRouter) warnings(ctx context.Context) ([]string, error) {
	text, err := v.sh(ctx, "podman exec meshd meshd status --json", "")
	if err != nil {
		return nil, err
	}
	var status core.Status
	err = json.Unmarshal([]byte(text), &status)
	return status.Warnings, err
}

func (v *vyosRouter) healthy(ctx context.Context) error {
	warnings, err := v.warnings(ctx)
	if len(warnings) > 0 {
		return fmt.Errorf("the gateway warns: %q", warnings)
	}
	return err
}

// enforceACL shows that the gateway warns of the notrack rules, and that the recipe's firewall commands end the fault.
func (v *vyosRouter) enforceACL(ctx context.Context) error {
	if err := v.SetACL(ctx, branch.Site, "deny from site:hq to site:branch", 23); err != nil {
		return err
	}
	err := await(ctx, func() error {
		if v.connect(ctx, "branch", "hq") == nil {
			return errors.New("the ACL passes untracked replies")
		}
		warnings, err := v.warnings(ctx)
		if !slices.ContainsFunc(warnings, func(w string) bool { return strings.Contains(w, "notrack") }) {
			return errors.Join(err, errors.New("the gateway does not warn of the notrack rules"))
		}
		return nil
	})
	if err != nil {
		return err
	}
	fmt.Fprintln(v.out, "with an ACL, the gateway warns of the notrack rules")
	// Any rule with a state turns conntrack on for its family (generate in src/conf_mode/system_conntrack.py).
	for _, m := range v.matches(`set firewall (ip)v(?:4|(6)) .* rule \d+ state .*`) {
		fmt.Fprintln(v.out, m[0])
		if err := v.Shell(ctx, router, "nft add rule "+m[1]+m[2]+" vyos_conntrack FW_CONNTRACK accept"); err != nil {
			return err
		}
	}
	return v.checkACL(ctx)
}

func (v *vyosRouter) checkACL(ctx context.Context) error {
	if err := v.reachHeadquarters(ctx); err != nil {
		return err
	}
	if v.connect(ctx, "hq", "branch") == nil {
		return errors.New("a denied connection has passed")
	}
	return nil
}

// restart starts a new container, as after an upgrade of VyOS. Only /config has the keys then.
func (v *vyosRouter) restart(ctx context.Context) error {
	if _, err := v.sh(ctx, "podman volume rm --all", ""); err != nil {
		return err
	}
	before, err := v.router().Snapshot(ctx)
	if err != nil {
		return err
	}
	if strings.Contains(before, "pm0") {
		return fmt.Errorf("the stopped container has left its interface or rules:\n%s", before)
	}
	if err := harness.Steps(ctx, v.start, v.checkACL, v.healthy, v.stop); err != nil {
		return err
	}
	after, err := v.router().Snapshot(ctx)
	if left := netlab.DiffSnapshots(before, after); err == nil && len(left) > 0 {
		return fmt.Errorf("the stopped container has left %q", left)
	}
	return err
}

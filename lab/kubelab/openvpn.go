//go:build linux

package kubelab

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/lab/meshlab"
)

// OpenVPNRouter is the router that [Options.OpenVPN] leaves without meshd, OpenVPNAttachment the name of its
// attachment in the configuration of the gateway, and OpenVPNInterface that of the tunnel on the router.
const (
	OpenVPNRouter     = "gw30"
	OpenVPNAttachment = "r30"
	OpenVPNInterface  = "vtun10"
)

// issuer is the router that founds the mesh.
const issuer = "gw10"

// MeshdConfig is the configuration of the gateway that the router is attached to.
const MeshdConfig = "/etc/meshd/meshd.yaml"

// openVPNConfig is its content: listening address, tunnel addresses, prefixes. The timers make the tunnel come up soon.
const openVPNConfig = `openvpn:
  - name: ` + OpenVPNAttachment + `
    mode: static
    listen: "%v:1195"
    tunnel: {local: 10.90.0.1, peer: 10.90.0.2}
    key: ` + OpenVPNAttachment + `.key
    cipher: AES-256-CBC
    auth: SHA256
    ping: 2s
    pingRestart: 20s
    prefixes: [%v]
`

// startMeshWithOpenVPN is [World.StartMesh] with [Options.OpenVPN].
func (w *World) startMeshWithOpenVPN(ctx context.Context, mesh, gateway string) error {
	gateways := meshlab.ReferenceGateways(w.net.Topology())
	at := slices.IndexFunc(gateways, func(g meshlab.Gateway) bool { return g.Host == OpenVPNRouter })
	if at < 0 || gateway == OpenVPNRouter {
		return errors.New("start mesh: no router to attach")
	}
	behind := gateways[at].Prefixes
	gateways = slices.Delete(gateways, at, at+1)
	at = slices.IndexFunc(gateways, func(g meshlab.Gateway) bool { return g.Host == gateway })
	if at < 0 {
		return fmt.Errorf("start mesh: no gateway %s", gateway)
	}
	gateways[at].Prefixes = slices.Concat(gateways[at].Prefixes, behind)
	if err := w.attach(ctx, gateway, behind[0]); err != nil {
		return fmt.Errorf("attach %s to %s: %w", OpenVPNRouter, gateway, err)
	}
	if err := w.startGateways(ctx, mesh, gateways); err != nil {
		return err
	}
	if err := w.startOpenVPN(ctx, gateway, gateways); err != nil {
		return fmt.Errorf("start OpenVPN on %s: %w", OpenVPNRouter, err)
	}
	return w.awaitReach(ctx)
}

// attach writes the gateway's configuration and a new key.
func (w *World) attach(ctx context.Context, gateway string, behind netip.Prefix) error {
	h := w.Host(gateway)
	config := fmt.Sprintf(openVPNConfig, h.Net().Spec().Addr(false), behind)
	if err := h.WriteFile(ctx, MeshdConfig, []byte(config), 0o600); err != nil {
		return err
	}
	_, err := h.Exec(ctx, "openvpn", "--genkey", "secret", "/etc/meshd/"+OpenVPNAttachment+".key")
	return err
}

// startOpenVPN makes the router what the gateway's meshd says that it shall be.
func (w *World) startOpenVPN(ctx context.Context, gateway string, gateways []meshlab.Gateway) error {
	h, router := w.Host(gateway), w.Host(OpenVPNRouter)
	for _, g := range gateways {
		// The commands for the router name the prefixes that the gateway knows.
		if err := h.box.await(ctx, "sh", "-c", `meshd routes | grep -qF "$1"`, "sh", g.Prefixes[0].String()); err != nil {
			return err
		}
	}
	commands, err := h.Exec(ctx, "meshd", "vyos", OpenVPNAttachment, "--vyos-version", "1.4", "--interface", OpenVPNInterface, "--show-key")
	if err != nil {
		return err
	}
	if _, err := router.Exec(ctx, "sysctl", "-q", "-w", "net.ipv4.ip_forward=1"); err != nil {
		return err
	}
	return meshlab.NewRouter(router.Net()).Commit(ctx, commands)
}

// Instructions are the lines for people in what kubeinit prints, from below their title to an empty line; "" if there are none.
func Instructions(output string) string {
	_, rest, _ := strings.Cut(output, "Manual steps")
	_, rest, _ = strings.Cut(rest, "\n")
	lines, _, _ := strings.Cut(rest, "\n\n")
	if lines = strings.TrimRight(lines, "\n"); lines == "" {
		return ""
	}
	return lines + "\n"
}

// Type does what people do with the lines that kubeinit prints for a site behind an OpenVPN router: each is typed where the
// comment before it says, and nothing but these lines is. What is for VyOS is passed over, because the router only plays one.
// A gateway that reads its file again interrupts the tunnel; Type returns when all hosts are reachable again.
func (w *World) Type(ctx context.Context, lines string) error {
	gateway := w.Host(w.options.OpenVPN)
	var where, entry string
	for line := range strings.Lines(lines) {
		line = strings.TrimSuffix(line, "\n")
		var err error
		switch {
		case strings.HasPrefix(line, "# "):
			where = line
		case strings.Contains(where, "with VyOS"):
		case strings.HasPrefix(where, "# on the router of "):
			_, err = w.Host(OpenVPNRouter).Exec(ctx, "sh", "-c", line)
		case strings.Contains(where, "in meshd.yaml: the prefixes of the entry "+OpenVPNAttachment):
			entry = line
			_, err = gateway.Exec(ctx, "sed", "-i", "s#^    prefixes: .*#    "+line+"#", MeshdConfig)
		case strings.HasPrefix(where, "# on an issuer"):
			_, err = w.Host(issuer).Exec(ctx, "sh", "-c", line)
		case strings.HasPrefix(where, "# then, on "+gateway.Name()):
			_, err = gateway.Exec(ctx, "sh", "-c", line)
		default:
			err = fmt.Errorf("no host is known for the instruction %q", line)
		}
		if err != nil {
			return err
		}
	}
	_, last, _ := strings.Cut(strings.TrimSuffix(entry, "]"), ", ")
	if last == "" {
		return nil
	}
	const has = `meshd status --json | jq -e --arg p "$1" '.attachments[] | select(.state == "up").prefixes | index($p)'`
	if err := gateway.box.await(ctx, "sh", "-c", has, "sh", last); err != nil {
		return err
	}
	return w.awaitReach(ctx)
}

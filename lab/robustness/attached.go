//go:build linux

package main

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// gatewayOf returns the public address of the gateway to which the endpoint is attached.
func gatewayOf(e scenario.Endpoint) string {
	i := 0
	if e.Site.Has(scenario.AtStandby) {
		i = 1
	}
	return underlay(publicHost(e.Site, i), false)[0].String()
}

// eachAttached calls f for the attached peers of a kind that a daemon has.
func (r *run) eachAttached(ctx context.Context, d *daemon, kind scenario.Value, f func(context.Context, scenario.Endpoint) error) (err error) {
	for _, e := range r.scenario.Endpoints() {
		if e.Is(kind) && e.Daemon == d.name {
			err = errors.Join(err, f(ctx, e))
		}
	}
	return err
}

// startRouter gives the router and its gateway a static key, and starts the distribution's openvpn.
func (r *run) startRouter(ctx context.Context, e scenario.Endpoint) error {
	secret := make([]byte, 256)
	rand.Read(secret)
	key := fmt.Appendf(nil, "-----BEGIN OpenVPN Static key V1-----\n")
	for i := 0; i < len(secret); i += 16 {
		key = fmt.Appendf(key, "%x\n", secret[i:i+16])
	}
	key = fmt.Appendf(key, "-----END OpenVPN Static key V1-----\n")
	h := r.lab.World().Host(e.Name)
	if err := errors.Join(h.WriteFile("branch.key", key, 0o600), r.lab.World().Host(e.Daemon).WriteFile("branch.key", key, 0o600)); err != nil {
		return err
	}
	if err := r.lab.Shell(ctx, e.Name, "ip tuntap add tun0 mode tun; ip link set tun0 up"+addressScript(e, "tun0")); err != nil {
		return err
	}
	_, err := h.Start(context.WithoutCancel(ctx), "openvpn", "--dev", "tun0", "--remote", gatewayOf(e), fmt.Sprint(openVPNPort), "--nobind",
		"--secret", "branch.key", "--cipher", "AES-256-CBC", "--auth", "SHA256", "--ping", "10")
	return err
}

// phoneName is the name of a phone in meshd.yaml.
const phoneName = "phone"

// phone is wireguard-go in this process.
type phone struct {
	device   *device.Device
	settings string
}

// reconnect drops the session and starts a handshake, as when the user switches the tunnel off and on.
func (p *phone) reconnect() error { return p.device.IpcSet("replace_peers=true\n" + p.settings) }

func (r *run) newPhoneKey(ctx context.Context, d *daemon) error {
	_, err := r.insist(ctx, d, "", "wireguard", phoneName, "--new-key", "--yes", "--state", stateDir, "--config", configFile)
	return err
}

// connectPhone gives the phone the keys and the endpoint that meshd prints.
func (r *run) connectPhone(ctx context.Context, e scenario.Endpoint) error {
	d := r.daemon(e.Daemon)
	file, err := r.insist(ctx, d, "", "wireguard", phoneName, "--show-key", "--prefix", meshRanges[0].String(), "--gateway", gatewayOf(e), "--state", stateDir, "--config", configFile)
	if err != nil {
		return err
	}
	var settings strings.Builder
	for line := range strings.Lines(file) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), " = ")
		key, _ := base64.StdEncoding.DecodeString(value)
		switch name {
		case "PrivateKey":
			fmt.Fprintf(&settings, "private_key=%x\n", key)
		case "PublicKey":
			fmt.Fprintf(&settings, "public_key=%x\n", key)
		case "Endpoint":
			fmt.Fprintf(&settings, "endpoint=%s\n", value)
		}
	}
	for family := range valid(e.Mesh) {
		for _, p := range tunnelled(e.Site, family) {
			fmt.Fprintf(&settings, "allowed_ip=%v\n", p)
		}
	}
	settings.WriteString("persistent_keepalive_interval=25\n")
	if d.phone != nil {
		d.phone.settings = settings.String()
		return d.phone.reconnect()
	}
	// The device gets no events, so it opens its socket only here, inside the phone's namespace.
	err = r.lab.World().Host(e.Name).Do(func() error {
		t, err := openTUN("wg0")
		if err != nil {
			return err
		}
		d.phone = &phone{device.NewDevice(t, conn.NewStdNetBind(), device.NewLogger(device.LogLevelSilent, "")), settings.String()}
		return errors.Join(d.phone.reconnect(), d.phone.device.Up())
	})
	return errors.Join(err, r.lab.Shell(ctx, e.Name, "ip link set wg0 mtu 1420 up"+addressScript(e, "wg0")))
}

// addressScript returns the further commands that give a tunnel the addresses of an endpoint, and the routes to the mesh.
func addressScript(e scenario.Endpoint, link string) string {
	var b strings.Builder
	for family, addr := range valid(e.Mesh) {
		fmt.Fprintf(&b, "; ip address add %v dev %s nodad 2>/dev/null", addr, link)
		for _, p := range tunnelled(e.Site, family) {
			fmt.Fprintf(&b, "; ip route add %v dev %s", p, link)
		}
	}
	return b.String()
}

func openTUN(name string) (tun.Device, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		return nil, errors.Join(err, unix.Close(fd))
	}
	t, _, err := tun.CreateUnmonitoredTUNFromFD(fd)
	return t, err
}

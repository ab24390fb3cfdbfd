//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/lab/generated"
)

// form is a form of traffic: a row of the section's tables.
type form struct {
	name           string
	traffic        traffic
	wanGSO, lanGSO bool // GSO packets cross that network in one piece
	perPacket      bool // the figure is µs per packet, not s per GB
}

// Names of forms.
const (
	gsoForm    = "gso"
	sparseForm = "sparse"
	// latencyForm selects the upload over TLS, which has a table of its own.
	latencyForm = "tls-latency"
)

var forms = []form{
	{name: gsoForm, traffic: tcpFlows(4, 0), wanGSO: true, lanGSO: true},
	{name: "wan-single", traffic: tcpFlows(4, 0), lanGSO: true},
	{name: "all-single", traffic: tcpFlows(4, 0)},
	{name: "200-flows", traffic: tcpFlows(200, 0)},
	{name: "paced", traffic: tcpFlows(16, 50e6)},
	{name: sparseForm, traffic: udpFlows(64, 5000), perPacket: true},
}

func formNames() (names []string) {
	for _, f := range forms {
		names = append(names, f.name)
	}
	return append(names, latencyForm)
}

// Names of the variants that only this section has.
const (
	openvpnGCM    = "openvpn-gcm"
	ourEndpoint   = "endpoint"
	meshdRelayed  = "meshd-relay"
	meshdTLS      = "meshd-tls"
	meshdACL      = "meshd-acl"
	meshdNoAVX2   = "meshd-no-avx2"
	meshdPortable = "meshd-portable"
	meshdChaCha20 = "meshd-chacha20"
)

var (
	cpuRivals = []string{wireguard, tailscale, nebula, openvpnGCM}
	cpuOrder  = slices.Concat(cpuRivals,
		[]string{ourEndpoint, meshd, meshdACL, meshdRelayed, meshdTLS, meshdChaCha20, meshdNoAVX2, meshdPortable})
	// bulkVariants are measured only in the form gso.
	bulkVariants = []string{meshdChaCha20, meshdNoAVX2, meshdPortable, earlierNoAVX2}
	cpuVariants  = map[string]variant{
		openvpnGCM:    endpoints.variants[tlsPair],
		ourEndpoint:   endpoints.variants[tlsOurs],
		meshdACL:      mesh{acl: true}.variant(),
		meshdNoAVX2:   mesh{godebug: withoutAVX2}.variant(),
		meshdPortable: mesh{godebug: withoutAVX2AndAES}.variant(),
		meshdChaCha20: mesh{config: "cipher: chacha20-poly1305"}.variant(),
		meshdRelayed:  mesh{relay: true, config: `paths: [{to: "*", use: relay}]`}.variant(),
		meshdTLS:      mesh{relay: true, tls: true}.variant(),
	}
)

// cost is the CPU time of each process of a variant, in the unit of a form.
type cost []float64

func (c cost) total() float64 { return sum(c) }

// measureCPU keeps the worlds of all variants, and loads one at a time.
func measureCPU(ctx context.Context, o options, p programs, out io.Writer) (_ string, err error) {
	r := cpuReport{names: o.costed, costs: make(map[cell][]cost)}
	r.forms = slices.DeleteFunc(slices.Clone(forms), func(f form) bool { return !slices.Contains(o.forms, f.name) })
	if len(r.forms) > 0 {
		if err := r.measureCosts(ctx, o, p, out); err != nil {
			return "", err
		}
	}
	if slices.Contains(o.forms, latencyForm) && slices.Contains(r.names, meshdTLS) {
		r.uploads, err = measureUploads(ctx, o, p, out)
	}
	return r.markdown(), err
}

func (r cpuReport) measureCosts(ctx context.Context, o options, p programs, out io.Writer) (err error) {
	all, err := connectAll(ctx, o, r.names, line{}, p)
	defer func() { err = errors.Join(err, all.close()) }()
	if err != nil {
		return err
	}
	for _, f := range r.forms {
		if err := forEach(r.names, func(i int) error { return all[i].setOffloads(ctx, f) }); err != nil {
			return err
		}
		for round := range o.rounds {
			for _, name := range rotated(r.names, round) {
				if slices.Contains(bulkVariants, name) && f.name != gsoForm {
					continue
				}
				b := all[slices.Index(r.names, name)]
				c, mbps, err := b.cost(ctx, f, o.duration/4, flowLength(name, judgedByCPU, o.duration))
				if err != nil {
					return fmt.Errorf("%s, round %d, %s: %w%s", f.name, round+1, name, err, b.logs())
				}
				r.costs[cell{f.name, name}] = append(r.costs[cell{f.name, name}], c)
				fmt.Fprintf(out, "round %d/%d  %-14s  %-10s  %4.0f Mbit/s, %.2f %s %.2f\n", round+1, o.rounds, name, f.name, mbps, c.total(), f.unit(), c)
			}
		}
	}
	return nil
}

// setOffloads has the kernel segment what the form has as single packets, when they leave an interface.
func (b bed) setOffloads(ctx context.Context, f form) (err error) {
	for _, h := range b.world.Topology().Hosts {
		whole := f.wanGSO
		if h.Name == near || h.Name == far {
			whole = f.lanGSO
		}
		state := map[bool]string{true: "on", false: "off"}[whole]
		err = errors.Join(err, runAll(ctx, b.world, h.Name, fmt.Sprintf("ethtool -K eth0 tso %s tx-udp-segmentation %[1]s", state)))
	}
	return err
}

// usage is what the processes have used and what a host has received, up to some time.
type usage struct {
	at             time.Time
	cpu            []time.Duration
	bytes, packets float64
}

func (b bed) usageAfter(ctx context.Context, pause time.Duration) (u usage, err error) {
	if err := sleep.For(ctx, pause); err != nil {
		return u, err
	}
	return b.usageOf(far)
}

func (b bed) usageOf(host string) (u usage, err error) {
	err = b.world.Host(host).Do(func() error {
		text, err := os.ReadFile("/proc/thread-self/net/dev") // proc_pid_net(5)
		if err != nil {
			return err
		}
		if u.cpu, err = b.cpu(); err != nil {
			return err
		}
		u.at = time.Now()
		_, counters, _ := strings.Cut(string(text), "eth0:")
		_, err = fmt.Sscan(counters, &u.bytes, &u.packets)
		return err
	})
	return u, err
}

// cost measures traffic that has run for warmUp, and returns its rate in Mbit/s too.
func (b bed) cost(ctx context.Context, f form, warmUp, duration time.Duration) (c cost, mbps float64, err error) {
	var before, after usage
	err = b.during(ctx, f.traffic, warmUp+duration, func(sending context.Context) (err error) {
		if before, err = b.usageAfter(sending, warmUp); err != nil {
			return err
		}
		after, err = b.usageAfter(sending, duration)
		return err
	})
	// The pause lets the queues of the tunnel drain.
	if err := errors.Join(err, b.unfragmented(), b.checkPath(ctx), sleep.For(ctx, warmUp/5)); err != nil {
		return nil, 0, err
	}
	bytes := after.bytes - before.bytes
	if bytes == 0 {
		return nil, 0, errors.New("nothing arrived")
	}
	units := bytes // ns per byte are s per GB
	if f.perPacket {
		units = (after.packets - before.packets) * 1e3
	}
	for i := range after.cpu {
		c = append(c, float64(after.cpu[i]-before.cpu[i])/units)
	}
	return c, bytes * 8 / 1e6 / after.at.Sub(before.at).Seconds(), nil
}

// tlsLine is bloatedLine with a round-trip time. It loses packets only when its buffer is full.
var tlsLine = line{rate: bloatedLine.rate, buffer: bloatedLine.buffer, rtt: 20 * time.Millisecond}

// uploadShaping are the values of shaping.upload with which the upload over TLS is measured.
var uploadShaping = []string{"none", "auto"}

// upload is one round of an upload over TLS.
type upload struct {
	mbps    float64
	addedMS float64 // 95th percentile of the pings, less the idle round-trip time
}

// measureUploads returns the rounds for each of uploadShaping. The uploads run at the same time, since the line limits
// them. Each round has new gateways, as in the section bloated.
func measureUploads(ctx context.Context, o options, p programs, out io.Writer) ([][]upload, error) {
	results := make([][]upload, len(uploadShaping))
	for round := range o.rounds {
		if err := forEach(uploadShaping, func(i int) error {
			u, err := measureUpload(ctx, uploadShaping[i], p, o.duration)
			results[i] = append(results[i], u)
			return err
		}); err != nil {
			return nil, fmt.Errorf("%s, round %d, shaping %w", latencyForm, round+1, err)
		}
		for i, name := range uploadShaping {
			u := results[i][round]
			fmt.Fprintf(out, "round %d/%d  upload over TLS, shaping %s: %.1f Mbit/s, p95 +%.1f ms\n", round+1, o.rounds, name, u.mbps, u.addedMS)
		}
	}
	return results, nil
}

func measureUpload(ctx context.Context, shaping string, p programs, duration time.Duration) (u upload, err error) {
	m := mesh{tls: true}
	if shaping != uploadShaping[0] {
		m.config = "shaping: {upload: " + shaping + "}"
	}
	b, err := m.variant().connect(ctx, tlsLine, p)
	if err != nil {
		return u, err
	}
	defer func() { err = errors.Join(err, b.close()) }()
	idle, err := b.idle(ctx)
	if err != nil {
		return u, err
	}
	// BBR pauses a connection for 200 ms every 10 s (bbr_probe_rtt_mode_ms of Linux), so a shorter part is not representative.
	parts, err := b.load(ctx, load{warmUp: 5 * duration, parts: []time.Duration{10 * duration}, interval: 20 * time.Millisecond})
	if err != nil {
		return u, err
	}
	return upload{parts[1].mbps(), bloatedSample{idle: generated.Percentile(idle, 50)}.aboveIdle(parts[1])}, b.checkPath(ctx)
}

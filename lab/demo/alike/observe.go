//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// observation maps what was looked at to what was seen.
type observation map[string]string

const (
	unreachable = "unreachable"
	flowPrefix  = "flow "
	// maxDifferences limits the report about one server.
	maxDifferences = 5
	// probeTimeout lets a lost SYN be sent again.
	probeTimeout = 1500 * time.Millisecond
)

func (t *trial) passing() (flows int) {
	for what, seen := range t.before {
		if strings.HasPrefix(what, flowPrefix) && seen != unreachable {
			flows++
		}
	}
	return flows
}

// observeOpenVPN ends when two observations in a row are equal, because a busy machine can lose a flow.
func (t *trial) observeOpenVPN(ctx context.Context) error {
	return eventually(ctx, func() error {
		now, err := t.observe(ctx)
		if err == nil {
			err = t.before.diff(now)
			t.before = now
		}
		return err
	})
}

func (t *trial) compare(ctx context.Context) error {
	return eventually(ctx, func() error {
		now, err := t.observe(ctx)
		if err != nil {
			return err
		}
		return t.before.diff(now)
	})
}

func (o observation) diff(now observation) error {
	all := maps.Clone(now)
	maps.Copy(all, o)
	var errs []error
	for _, what := range slices.Sorted(maps.Keys(all)) {
		if o[what] != now[what] {
			errs = append(errs, fmt.Errorf("%s was\n%s\nand is\n%s", what, o[what], now[what]))
		}
	}
	return errors.Join(errs[:min(len(errs), maxDifferences)]...)
}

var (
	pushReply     = regexp.MustCompile(`'(PUSH_REPLY,.*)'`)
	pushedAddress = regexp.MustCompile(`,ifconfig(?:-ipv6)? ([^ /]+)`)
	linkLocal     = regexp.MustCompile(`fe80::[0-9a-f:]*`)
	// volatile matches the parts of a status file that depend on the time or the traffic, and the cached host routes.
	volatile = regexp.MustCompile(`(?m)^TITLE.*|^.*\.\d+C[,\t].*\n|\d{4}-\d\d-\d\d [\d:]+|queue length.\d+|\b\d{4,}\b`)
)

func (t *trial) observe(ctx context.Context) (observation, error) {
	status, err := t.world.Host("hub").ReadFile(statusFile)
	listsNorth := strings.Contains(string(status), "north")
	isWhole := strings.HasSuffix(string(status), "END\n")
	if err != nil || !listsNorth || !isWhole {
		return nil, errors.Join(err, fmt.Errorf("the status file is incomplete:\n%s", status))
	}
	rows := slices.Sorted(strings.Lines(volatile.ReplaceAllString(string(status), "")))
	o := observation{"the status file": strings.Join(rows, "")}
	addresses := []string{t.server.pool + ".1", "192.168.10.1", "192.168.10.5", "192.168.10.6", "192.168.20.1", "198.51.100.7", "fd10::5"}
	devices := map[string]string{"hub": t.server.device}
	for _, name := range clientNames {
		connections := strings.Split(t.clients[name].Log(), connected)
		var pushed []string
		for _, m := range pushReply.FindAllStringSubmatch(connections[len(connections)-2], -1) {
			pushed = append(pushed, m[1])
			for _, address := range pushedAddress.FindAllStringSubmatch(m[1], -1) {
				addresses = append(addresses, address[1])
			}
		}
		o["the text pushed to "+name] = strings.Join(pushed, "\n")
		devices[name] = "tun0"
	}
	for host, device := range devices {
		script := fmt.Sprintf("printf 'address show dev %s\\nroute show table all dev %[1]s\\n' | ip -brief -batch -", device)
		text, err := t.shell(ctx, host, script)
		if err != nil {
			return nil, err
		}
		o["the addresses and routes of "+host] = linkLocal.ReplaceAllString(text, "fe80::")
	}
	t.observeFlows(ctx, o, addresses)
	return o, nil
}

func (t *trial) observeFlows(ctx context.Context, o observation, addresses []string) {
	var mu sync.Mutex
	var wg sync.WaitGroup
	for _, from := range [][2]string{{"anna"}, {"ben"}, {"north"}, {"north", "192.168.20.1"}, {"nas"}, {"hub"}} {
		for _, to := range addresses {
			fromServerSide := from[0] == "nas" || from[0] == "hub"
			toClient := strings.HasPrefix(to, t.server.pool) || to == "192.168.20.1"
			if fromServerSide && !toClient {
				continue // the flow does not concern the server
			}
			wg.Go(func() {
				seen := probe(ctx, t.world.Host(from[0]), from[1], to)
				mu.Lock()
				defer mu.Unlock()
				o[fmt.Sprintf("%sfrom %s %s to %s", flowPrefix, from[0], from[1], to)] = seen
			})
		}
	}
	wg.Wait()
}

// reflectSource has TCP port 7 answer with the address of the client, and with the segment size that the client announced.
func (t *trial) reflectSource(ctx context.Context, h *netlab.Host) error {
	l, err := h.Listen(ctx, "tcp", ":7")
	if err != nil {
		return err
	}
	t.listeners = append(t.listeners, l)
	go func() { // ends with the listener
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			fmt.Fprint(c, c.RemoteAddr().(*net.TCPAddr).IP, " mss ", segmentSize(c))
			_ = c.Close()
		}
	}()
	return nil
}

func segmentSize(c net.Conn) (mss int) {
	if raw, err := c.(*net.TCPConn).SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { mss, _ = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG) })
	}
	return mss
}

// probe returns what a destination sees of a connection. source may be empty.
func probe(ctx context.Context, from *netlab.Host, source, to string) string {
	dialer := net.Dialer{Timeout: probeTimeout, LocalAddr: &net.TCPAddr{IP: net.ParseIP(source)}}
	var c net.Conn
	err := from.Do(func() (err error) {
		c, err = dialer.DialContext(ctx, "tcp", net.JoinHostPort(to, "7"))
		return err
	})
	if err != nil {
		return unreachable
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(probeTimeout))
	answer, _ := io.ReadAll(c) // a part of the answer is a difference too
	return string(answer)
}

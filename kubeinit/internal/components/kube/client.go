package kube

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Client runs kubectl and etcdctl on whichever control plane responds. Its methods are
// safe for concurrent use.
type Client struct {
	planes  []host.Host                 // the connected control planes, in the order in which the client tries them
	ipv6    bool                        // etcd members have IPv6 addresses
	servers map[string]string           // URL of each control plane's API server, by host name
	kubelet bool                        // the client uses the credentials of a kubelet, not admin.conf
	last    atomic.Pointer[cachedPlane] // the control plane that responded last, or nil
}

// NewClient returns a client for the control planes of inv that are in hosts. first names the control plane that the client
// tries before the others, and may be empty.
func NewClient(inv *inventory.Inventory, hosts map[string]host.Host, first string) *Client {
	a := &Client{servers: map[string]string{}}
	for _, h := range ControlPlanes(inv, first) {
		a.ipv6 = h.NodeIP.Is6() // the same for all control planes
		a.servers[h.Name] = "https://" + netip.AddrPortFrom(h.NodeIP, kubeadm.APIPort).String()
		if machine := hosts[h.Name]; machine != nil {
			a.planes = append(a.planes, machine)
		}
	}
	return a
}

// NodeClient returns a client that runs kubectl on a node, with the credentials of its kubelet. It fails
// with ErrNoCluster until the node has joined.
func NodeClient(h host.Host) *Client { return &Client{planes: []host.Host{h}, kubelet: true} }

// kubeconfig returns the path of the file with the client's credentials.
func (a *Client) kubeconfig() string {
	if a.kubelet {
		return KubeletConf
	}
	return AdminConf
}

// runOn runs a command that the function Kubectl made, and replaces admin.conf in it by the client's kubeconfig.
// If kubectl fails, the error matches the kubeobj.Reason of the API server.
func (a *Client) runOn(ctx context.Context, h host.Host, c host.Command) (host.Output, error) {
	if at := slices.Index(c.Args, AdminConf); at >= 0 {
		c.Args = slices.Replace(slices.Clone(c.Args), at, at+1, a.kubeconfig())
	}
	out, err := h.Run(ctx, c)
	if exit, ran := errors.AsType[*host.ExitError](err); ran {
		err = kubeobj.KubectlError(err, strings.Join(exit.Tail, "\n"))
	}
	return out, err
}

// ControlPlanes returns the control planes of inv. first names the control plane that moves to the front, and may be empty.
func ControlPlanes(inv *inventory.Inventory, first string) []*inventory.Host {
	all := inv.With(inventory.ControlPlane)
	if at := slices.IndexFunc(all, func(h *inventory.Host) bool { return h.Name == first }); at > 0 {
		return slices.Concat(all[at:at+1], all[:at], all[at+1:])
	}
	return all
}

// Hosts returns the connected control planes. The caller must not change the slice.
func (a *Client) Hosts() []host.Host { return a.planes }

// Without returns a client that does not use the named control plane.
func (a *Client) Without(name string) *Client {
	planes := slices.DeleteFunc(slices.Clone(a.planes), func(h host.Host) bool { return h.Name() == name })
	return &Client{planes: planes, ipv6: a.ipv6, servers: a.servers}
}

// cachedPlane is a control plane whose API responded.
type cachedPlane struct {
	plane host.Host
	at    time.Time // when the API responded
}

// cacheTTL is how long a successful readiness probe is reused: kubectl costs 0.2 s of CPU
// time, and most commands come in quick succession.
const cacheTTL = 10 * time.Second

// cached returns the control plane that responded within cacheTTL, or nil.
func (a *Client) cached() host.Host {
	if last := a.last.Load(); last != nil && time.Since(last.at) < cacheTTL {
		return last.plane
	}
	return nil
}

// ErrNoCluster is the error of a cluster that does not exist yet.
var ErrNoCluster = errors.New("no control plane has been initialised")

// The number of attempts and the pause between them, for an API that does not respond: it may have just been restarted.
const (
	planeTries    = 5
	RetryInterval = 2 * time.Second
)

// ReadyControlPlane returns a control plane that has admin.conf and reaches a ready API. It reuses a recent result, and retries a
// failed search. The error is ErrNoCluster if no control plane has been initialised, or kubeadm is still running.
func (a *Client) ReadyControlPlane(ctx context.Context) (host.Host, error) {
	if h := a.cached(); h != nil {
		return h, nil
	}
	for try := 1; ; try++ {
		h, err := a.FindPlane(ctx)
		if err == nil || errors.Is(err, ErrNoCluster) || try == planeTries {
			return h, err
		}
		if sleep.For(ctx, RetryInterval) != nil {
			return nil, err
		}
	}
}

// FindPlane is one attempt of ReadyControlPlane. It returns the first control plane that passes two checks: the API is ready
// through the endpoint, and the control plane's own API server is ready.
//
// The second check matters because etcdctl runs in the pod of the local etcd member. Through the endpoint, another server may
// respond while that member is unhealthy or removed. If no control plane passes both checks, the first check is enough.
func (a *Client) FindPlane(ctx context.Context) (host.Host, error) {
	var errs []error
	var fallback host.Host // the first control plane that reaches the API although its own API server is not ready
	for _, h := range a.planes {
		_, err := h.Stat(ctx, a.kubeconfig())
		if errors.Is(err, fs.ErrNotExist) {
			continue // the host has not joined the cluster
		}
		if err == nil {
			_, err = a.runOn(ctx, h, Kubectl("get", "--raw", "/readyz"))
		}
		if err == nil && len(a.planes) > 1 {
			if _, ownErr := h.Run(ctx, Kubectl("get", "--raw", "/readyz", "--server", a.servers[h.Name()])); ownErr != nil {
				if fallback == nil {
					fallback = h
				}
				continue
			}
		}
		if err == nil {
			a.last.Store(&cachedPlane{h, time.Now()})
			return h, nil
		}
		if running, unitErr := KubeadmActive(ctx, h); unitErr == nil && running {
			continue // kubeadm is still installing this control plane
		}
		errs = append(errs, err)
	}
	if fallback != nil {
		return fallback, nil
	}
	if len(errs) == 0 {
		return nil, ErrNoCluster
	}
	return nil, errors.Join(errs...)
}

// InitialisedElsewhere reports whether a control plane other than name belongs to a cluster.
func (a *Client) InitialisedElsewhere(ctx context.Context, name string) (bool, error) {
	for _, h := range a.planes {
		if h.Name() == name {
			continue
		}
		if _, err := h.Stat(ctx, AdminConf); !errors.Is(err, fs.ErrNotExist) {
			return err == nil, err
		}
	}
	return false, nil
}

// Kubectl returns a kubectl command that uses admin.conf.
func Kubectl(args ...string) host.Command {
	return host.Command{Args: append([]string{"kubectl", "--kubeconfig", AdminConf, "--request-timeout", "15s"}, args...)}
}

// transientErrors are kubectl's messages for an API that is briefly unavailable: the load
// balancer reloads, etcd elects a leader, or a server starts.
var transientErrors = []string{
	"The connection to the server", "Unable to connect to the server", "(ServiceUnavailable)", "(Timeout)",
	"etcdserver: leader changed", "etcdserver: request timed out", "TLS handshake timeout", "unexpected EOF", "failed to download openapi",
}

// outputContains reports whether the last output of a failed command contains one of the messages.
func outputContains(exit *host.ExitError, messages []string) bool {
	output := strings.Join(exit.Tail, "\n")
	return slices.ContainsFunc(messages, func(message string) bool { return strings.Contains(output, message) })
}

// Run runs a kubectl command on a control plane. It retries after a transient error, and after a failure on a cached control
// plane if a new search finds another control plane. command is called for each attempt, and must be idempotent.
// The error matches the kubeobj.Reason of the API server, such as kubeobj.ErrForbidden.
func (a *Client) Run(ctx context.Context, command func() host.Command) (host.Output, error) {
	for try := 1; ; try++ {
		wasCached := a.cached() != nil
		h, err := a.ReadyControlPlane(ctx)
		if err != nil {
			return host.Output{}, err
		}
		out, err := a.runOn(ctx, h, command())
		if err == nil {
			a.last.Store(&cachedPlane{h, time.Now()})
			return out, nil
		}
		a.last.Store(nil)
		exit, ran := errors.AsType[*host.ExitError](err)
		if wasCached {
			// The cached control plane may have failed. If a new probe chooses another control plane, retry there at once.
			probed, err := a.ReadyControlPlane(ctx)
			if err != nil {
				return out, err
			}
			if probed != h && try < planeTries {
				continue
			}
		}
		transient := ran && outputContains(exit, transientErrors)
		if !transient || try >= planeTries {
			return out, err
		}
		if sleep.For(ctx, RetryInterval) != nil {
			return out, err
		}
	}
}

// Kubectl runs kubectl on a control plane and returns its standard output.
func (a *Client) Kubectl(ctx context.Context, args ...string) (string, error) {
	out, err := a.Run(ctx, func() host.Command { return Kubectl(args...) })
	return out.Stdout, err
}

// Apply creates or updates API objects with server-side apply.
func (a *Client) Apply(ctx context.Context, objects []byte) error {
	return a.Input(ctx, objects, "apply", "--server-side", "--field-manager", "kubeinit", "--force-conflicts")
}

// Input runs a kubectl command that reads objects from its standard input.
func (a *Client) Input(ctx context.Context, objects []byte, args ...string) error {
	_, err := a.Run(ctx, func() host.Command {
		c := Kubectl(slices.Concat(args, []string{"-f", "-"})...)
		c.Stdin = bytes.NewReader(objects)
		return c
	})
	return err
}

//go:build linux

package kubelab

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"runtime"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/static"
	"github.com/google/go-containerregistry/pkg/v1/types"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// Mirror is the address of the registry of [Options.Services]. Only the resolvers of the LANs know its name.
const Mirror = mirrorName + ":5000"

const (
	mirrorName = "mirror.lab.example"
	// The host with the resolver of a LAN has this prefix before the number of its site, and this last byte in its address.
	servicesPrefix = "services"
	servicesNumber = 53
)

const registryConfig = `version: 0.1
log: {level: warn, accesslog: {disabled: true}}
storage: {filesystem: {rootdirectory: /var/lib/docker-registry}}
http: {addr: ":5000"}
`

// addServices adds a host for the services to each LAN.
func addServices(t *netlab.Topology, sites []byte) {
	for _, site := range sites {
		t.Hosts = append(t.Hosts, lanHost(fmt.Sprint(servicesPrefix, site), site, servicesNumber))
	}
}

// resolvConf names the resolver in the LAN of a host.
func resolvConf(host netip.Addr) string {
	return fmt.Sprintf("nameserver %s\n", lanAddr(host.As4()[2], servicesNumber))
}

// serviceFiles make the node with an address use the resolver of its LAN, and the mirror (containerd, Registry Configuration).
func serviceFiles(node netip.Addr) map[string]string {
	files := map[string]string{"etc/resolv.conf": resolvConf(node)}
	for _, registry := range []string{"registry.k8s.io", "lab.planetmesh"} {
		files["etc/containerd/certs.d/"+registry+"/hosts.toml"] = fmt.Sprintf("[host.\"http://%s\"]\ncapabilities = [\"pull\", \"resolve\"]\n", Mirror)
	}
	return files
}

// startServices starts the distribution's dnsmasq and docker-registry, and pushes the images of a cluster.
func (w *World) startServices(ctx context.Context) error {
	always, mirror := context.WithoutCancel(ctx), w.services[servicesPrefix+"10"] // the services end with the world
	for _, h := range w.services {
		args := []string{
			"dnsmasq", "--keep-in-foreground", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--address=/#/",
			"--host-record=" + mirrorName + "," + mirror.Addr().String(), "--local=/" + mirrorName + "/",
		}
		if w.upstream != nil {
			args = append(args, "--host-record="+strings.Join(upstreamNames, ",")+","+h.Addr().String(), "--local=/"+strings.Join(upstreamNames, "/")+"/")
		}
		if _, err := h.Start(always, args...); err != nil {
			return err
		}
	}
	if err := mirror.WriteFile(ctx, "/etc/registry.yml", []byte(registryConfig), 0o644); err != nil {
		return err
	}
	if _, err := mirror.Start(always, "docker-registry", "serve", "/etc/registry.yml"); err != nil {
		return err
	}
	if err := mirror.box.await(ctx, "curl", "-fsS", "http://127.0.0.1:5000/v2/"); err != nil {
		return err
	}
	if w.upstream != nil {
		if err := w.upstream.serve(ctx, w.inOrder(w.services), mirror); err != nil {
			return err
		}
		if err := w.operator.useUpstream(ctx, w.upstream); err != nil {
			return err
		}
	}
	images, err := w.assets.images()
	if err != nil {
		return err
	}
	return w.push(ctx, images)
}

// PushPolicyEngine gives the registry an image with the name ref, in which /bin/netpol is [Assets.PolicyEngine].
func (w *World) PushPolicyEngine(ctx context.Context, ref string) error {
	program, err := w.assets.PolicyEngine(ctx)
	if err != nil {
		return err
	}
	return w.push(ctx, []image{{ref: ref, files: map[string]string{"/bin/netpol": program}}})
}

// push uploads images to the mirror. A mirror has the repositories of all registries under their own paths.
func (w *World) push(ctx context.Context, images []image) error {
	mirror := w.services[servicesPrefix+"10"]
	transport := &http.Transport{DialContext: mirror.Net().Dial}
	defer transport.CloseIdleConnections()
	for _, i := range images {
		_, repository, _ := strings.Cut(i.ref, "/")
		ref, err := name.ParseReference("127.0.0.1:5000/"+repository, name.Insecure)
		if err != nil {
			return err
		}
		content, err := i.oci()
		if err == nil {
			err = remote.Write(ref, content, remote.WithContext(ctx), remote.WithTransport(transport))
		}
		if err != nil {
			return fmt.Errorf("push %s: %w", i.ref, err)
		}
	}
	return nil
}

// oci returns the image with uncompressed layers, which save the CPU time of both sides.
func (i image) oci() (v1.Image, error) {
	lower := mutate.ConfigMediaType(mutate.MediaType(empty.Image, types.OCIManifestSchema1), types.OCIConfigJSON)
	var err error
	if i.base != nil {
		if lower, err = i.base.oci(); err != nil {
			return nil, err
		}
	}
	var layer bytes.Buffer
	if err := i.writeLayer(&layer); err != nil {
		return nil, err
	}
	whole, err := mutate.AppendLayers(lower, static.NewLayer(layer.Bytes(), types.OCIUncompressedLayer))
	if err != nil {
		return nil, err
	}
	config, err := whole.ConfigFile()
	if err != nil {
		return nil, err
	}
	config.OS, config.Architecture, config.Config = "linux", runtime.GOARCH, v1.Config{Env: boxEnv[:1], Cmd: i.args}
	if i.entry != "" {
		config.Config.Entrypoint = []string{i.entry}
	}
	return mutate.ConfigFile(whole, config)
}

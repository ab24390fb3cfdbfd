package registry

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

// Host is the registry's part of an image reference. containerd takes plain HTTP from a loopback address without any configuration
// (IsLocalhost in its package remotes/docker/config).
const Host = "127.0.0.1:17948"

// Media types (image-spec, media-types.md).
const (
	ManifestType = "application/vnd.oci.image.manifest.v1+json"
	IndexType    = "application/vnd.oci.image.index.v1+json"
)

// MaxManifest is the size in bytes that a registry should accept (distribution-spec, "Pushing Manifests").
const MaxManifest = 4 << 20

// Reference returns the name under which a node pulls an image from the pod with this address. The address is part of the
// name, in hexadecimal, so that the proxy on the node knows where to fetch: 127.0.0.1:17948/0a000005/NAME@sha256:HASH
// stands for the pod 10.0.0.5.
func Reference(pod netip.Addr, name, digest string) string {
	return fmt.Sprintf("%s/%x/%s@%s", Host, pod.AsSlice(), name, digest)
}

// DigestOf returns the digest in a Reference to the image with this name.
func DigestOf(reference, name string) (digest string, ok bool) {
	_, digest, ok = strings.Cut(reference, "/"+name+"@")
	return digest, ok && strings.HasPrefix(reference, Host+"/")
}

// RunProxy serves Proxy at address until ctx ends. While the port is in use, it logs that and tries again.
func RunProxy(ctx context.Context, address string, log *slog.Logger) {
	proxy := Proxy(&http.Transport{DialContext: (&net.Dialer{Timeout: 10 * time.Second}).DialContext, ResponseHeaderTimeout: 30 * time.Second, DisableKeepAlives: true})
	for ctx.Err() == nil {
		listener, err := net.Listen("tcp", address)
		if err == nil {
			err = serve(ctx, listener, proxy)
		}
		if err != nil {
			log.Error("this node cannot pull the images of spec.images; stop the program that has the port", "error", err)
			_ = sleep.For(ctx, time.Minute) // the loop checks ctx
		}
	}
}

// Proxy returns a handler for the part of the registry API that a pull by digest needs (distribution-spec, "Pull").
// The handler fetches each manifest or blob from the pod whose address is in the reference.
//
// A user chooses that address and controls what answers there. The handler therefore connects only to Port, requests only
// a hash, and passes on nothing of the response but its content.
func Proxy(transport http.RoundTripper) http.Handler {
	mux := http.NewServeMux()
	// An empty answer at /v2/ tells a client that this is a registry.
	mux.HandleFunc("GET /v2/{$}", func(http.ResponseWriter, *http.Request) {})
	mux.HandleFunc("GET /v2/{pod}/{name}/{kind}/{digest}", func(w http.ResponseWriter, r *http.Request) {
		if status, err := forward(transport, w, r); err != nil {
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(status)
			_, _ = fmt.Fprintf(w, `{"errors":[{"code":"DENIED","message":%q}]}`, err) // the runtime reports a broken connection
		}
	})
	return mux
}

// forward fetches the requested manifest or blob from the pod, and writes it to w. If forward returns an error, it has
// written nothing, and status is the HTTP status for the refusal.
func forward(transport http.RoundTripper, w http.ResponseWriter, r *http.Request) (status int, _ error) {
	raw, err := hex.DecodeString(r.PathValue("pod"))
	pod, _ := netip.AddrFromSlice(raw) // a wrong length gives the zero address, which is refused below
	kind := r.PathValue("kind")
	hash, isDigest := strings.CutPrefix(r.PathValue("digest"), "sha256:")
	validPod := err == nil && pod.IsGlobalUnicast()
	validDigest := isDigest && isSHA256(hash)
	validKind := kind == "manifests" || kind == "blobs"
	if !validPod || !validDigest || !validKind {
		return http.StatusBadRequest, errors.New("want a reference by digest that kubectl planet run has made")
	}
	// By default a kubelet pulls one image at a time, so a pull must end.
	ctx, cancel := context.WithTimeout(r.Context(), 30*time.Minute)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+netip.AddrPortFrom(pod, Port).String()+"/"+hash, nil)
	if err != nil {
		return http.StatusBadRequest, err
	}
	response, err := transport.RoundTrip(request) // follows no redirect
	if err != nil {
		return http.StatusBadGateway, fmt.Errorf("the pod with the images does not answer at %s: it has ended, or a NetworkPolicy or a firewall keeps this node out", request.Host)
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK || response.ContentLength < 0 {
		return http.StatusNotFound, fmt.Errorf("%s does not have sha256:%s", request.Host, hash)
	}
	var content io.Reader = response.Body
	mediaType := "application/octet-stream"
	if kind == "manifests" { // a manifest is checked before the runtime sees it
		text, err := io.ReadAll(io.LimitReader(content, MaxManifest))
		if err != nil || fmt.Sprintf("%x", sha256.Sum256(text)) != hash {
			return http.StatusBadGateway, fmt.Errorf("%s has sent other content than sha256:%s", request.Host, hash)
		}
		if mediaType, err = CheckManifest(text); err != nil {
			return http.StatusForbidden, err
		}
		content = strings.NewReader(string(text))
	}
	w.Header().Set("Content-Type", mediaType)
	w.Header().Set("Content-Length", strconv.FormatInt(response.ContentLength, 10))
	w.Header().Set("Docker-Content-Digest", "sha256:"+hash)
	if r.Method == http.MethodGet { // the route also matches HEAD
		_, _ = io.Copy(w, content) // the runtime checks size and digest
	}
	return http.StatusOK, nil
}

// CheckManifest returns the media type of a manifest or an index, and refuses two kinds of descriptors:
//   - A descriptor with URLs, because the runtime would fetch those URLs from the node's network.
//   - A descriptor of a manifest with embedded content, because that manifest could have such URLs and would escape this check.
func CheckManifest(text []byte) (mediaType string, _ error) {
	type descriptor struct {
		URLs []string
		Data string
	}
	var m struct {
		MediaType         string
		Config            descriptor
		Layers, Manifests []descriptor
	}
	if err := json.Unmarshal(text, &m); err != nil {
		return "", fmt.Errorf("read the manifest: %w", err)
	}
	hasURLs := func(d descriptor) bool { return len(d.URLs) > 0 }
	hasURLsOrData := func(d descriptor) bool { return hasURLs(d) || d.Data != "" }
	if hasURLs(m.Config) || slices.ContainsFunc(m.Layers, hasURLs) || slices.ContainsFunc(m.Manifests, hasURLsOrData) {
		return "", errors.New("the manifest has content at other URLs, or embeds a manifest; want an image whose parts are all blobs")
	}
	if len(m.Manifests) > 0 {
		return cmp.Or(m.MediaType, IndexType), nil
	}
	return cmp.Or(m.MediaType, ManifestType), nil
}

//go:build linux

package kubelab

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"os"
	"path/filepath"
	"sync"
	"time"
)

// The resolver of each LAN answers these names with its own address.
const (
	archiveName    = "debian.lab.example"
	repositoryName = "pkgs.k8s.io"
)

var upstreamNames = []string{archiveName, repositoryName, "registry.k8s.io", "lab.planetmesh"}

// upstream is the HTTPS server that replaces the internet for fresh hosts. The server has a part of Debian's archive,
// the package repository of Kubernetes, and the registries.
type upstream struct {
	root        string // the Debian of the fresh hosts
	archiveKey  string
	certificate string // self-signed, in PEM
	routes      *http.ServeMux
	server      *http.Server
	serving     sync.WaitGroup
}

// newUpstream makes what is missing of the root and the repositories.
func newUpstream(ctx context.Context, a *Assets) (*upstream, error) {
	root, err := a.cache.rootOf(ctx, freshDebian)
	if err != nil {
		return nil, err
	}
	archive, err := a.cache.archive(ctx, freshDebian, root, archived)
	if err != nil {
		return nil, err
	}
	archiveKey, err := os.ReadFile(filepath.Join(archive, "Release.key"))
	if err != nil {
		return nil, err
	}
	repository, err := a.repository(ctx)
	if err != nil {
		return nil, err
	}
	pair, err := selfSigned(upstreamNames)
	if err != nil {
		return nil, err
	}
	routes := http.NewServeMux()
	routes.Handle(archiveName+"/", http.FileServer(http.Dir(archive)))
	prefix := "/core:/stable:/v" + a.release.minor + "/deb/"
	routes.Handle(repositoryName+prefix, http.StripPrefix(prefix, http.FileServer(http.Dir(repository))))
	return &upstream{
		root:        root,
		archiveKey:  string(archiveKey),
		certificate: string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: pair.Certificate[0]})),
		routes:      routes,
		server: &http.Server{
			Handler:           routes,
			TLSConfig:         &tls.Config{Certificates: []tls.Certificate{pair}},
			ReadHeaderTimeout: time.Minute,
			ErrorLog:          slog.NewLogLogger(slog.DiscardHandler, slog.LevelError), // the clients report their failures
		},
	}, nil
}

func selfSigned(names []string) (tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: "kubelab"}, DNSNames: names, IsCA: true, BasicConstraintsValid: true,
		NotBefore: time.Now().AddDate(0, 0, -1), NotAfter: time.Now().AddDate(1, 0, 0),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}

// files make the host with an address use the resolver of its LAN, and trust the server and the archive.
func (u *upstream) files(host netip.Addr) map[string]string {
	return map[string]string{
		"etc/resolv.conf":                         resolvConf(host),
		"etc/ssl/certs/ca-certificates.crt":       u.certificate,
		"usr/local/share/ca-certificates/lab.crt": u.certificate,
		"etc/apt/keyrings/lab.asc":                u.archiveKey,
		"etc/apt/sources.list":                    fmt.Sprintf("deb [signed-by=/etc/apt/keyrings/lab.asc] https://%s/ /\n", archiveName),
	}
}

// serve listens on hosts until close is called. Requests for images go to docker-registry on the host registry.
func (u *upstream) serve(ctx context.Context, hosts []*Host, registry *Host) error {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: "127.0.0.1:5000"})
	proxy.Transport = &http.Transport{DialContext: registry.Net().Dial, DisableKeepAlives: true}
	proxy.ErrorLog = u.server.ErrorLog
	u.routes.Handle("/v2/", proxy)
	config := u.server.TLSConfig.Clone()
	for _, h := range hosts {
		listener, err := h.Net().Listen(ctx, "tcp", netip.AddrPortFrom(h.Addr(), 443).String())
		if err != nil {
			return err
		}
		u.serving.Go(func() { _ = u.server.Serve(tls.NewListener(listener, config)) })
	}
	return nil
}

func (u *upstream) close() error {
	defer u.serving.Wait()
	return u.server.Close()
}

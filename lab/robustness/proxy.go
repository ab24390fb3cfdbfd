//go:build linux

package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

const (
	proxyPort = 3128
	// proxiedProgram is a script that runs meshd with HTTPS_PROXY.
	proxiedProgram = "/run/netlab/meshd-proxied"
)

// squidConf has Debian's rule for CONNECT.
const squidConf = `http_port %d
acl SSL_ports port 443
http_access allow CONNECT SSL_ports
http_access deny all
visible_hostname isp
dns_nameservers 127.0.0.1
pid_filename none
access_log none
cache_log /dev/null
netdb_filename none
pinger_enable off
cache deny all
shutdown_lifetime 0 seconds
`

// startProxy runs Squid at the provider if a site needs an HTTP proxy, and points the gateways of such sites at Squid.
func (r *run) startProxy(ctx context.Context) error {
	sites := slices.DeleteFunc(slices.Clone(r.scenario.Sites), func(s scenario.Site) bool { return !s.Has(scenario.Proxy) })
	if len(sites) == 0 {
		return nil
	}
	for _, s := range sites {
		for _, name := range s.Gateways() {
			if err := r.useProgram(r.daemon(name), r.daemon(name).program); err != nil {
				return err
			}
		}
	}
	isp := r.lab.World().Host(providerHost)
	if err := isp.WriteFile("/run/squid.conf", fmt.Appendf(nil, squidConf, proxyPort), 0o644); err != nil {
		return err
	}
	// The name keeps its shared memory apart from that of another Squid, and only an orderly stop removes that memory.
	squid, err := isp.Start(context.WithoutCancel(ctx), "squid", "-N", "-d1", "-n", rand.Text(), "-f", "/run/squid.conf")
	if err != nil {
		return err
	}
	r.cleanup = append(r.cleanup, func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
		defer cancel()
		squid.Stop(ctx) //nolint:errcheck // the run is over
	})
	ready, cancel := context.WithTimeout(ctx, r.patience)
	defer cancel()
	return squid.WaitLog(ready, "Accepting HTTP")
}

// useProgram gives a gateway a meshd, which is pointed at Squid if the site needs an HTTP proxy.
func (r *run) useProgram(d *daemon, program string) error {
	d.program = program
	if !d.site.Has(scenario.Proxy) {
		return nil
	}
	d.program = proxiedProgram
	script := fmt.Sprintf("#!/bin/sh\nNO_PROXY= no_proxy= HTTPS_PROXY=http://%v:%d exec %q \"$@\"\n", underlay(provider, false)[0], proxyPort, program)
	return r.lab.World().Host(d.name).WriteFile(proxiedProgram, []byte(script), 0o755)
}

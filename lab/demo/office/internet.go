package main

import (
	"context"
	"fmt"
	"net"
	"net/http"
)

const wwwName = "www.example.com"

// startInternet starts the public resolver, and a web server that tells each client its address.
func (o *office) startInternet(ctx context.Context) (*http.Server, error) {
	dnsmasq := fmt.Sprintf("dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local=/#/ --host-record=%s,%s,%s", wwwName, wwwIPv4, wwwIPv6)
	if err := o.startDaemon(ctx, "www", dnsmasq, "dig -r @127.0.0.1 "+wwwName); err != nil {
		return nil, err
	}
	listener, err := o.World().Host("www").Listen(ctx, "tcp", "[::]:80")
	if err != nil {
		return nil, err
	}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		address, _, _ := net.SplitHostPort(r.RemoteAddr) // package http has formatted the address
		fmt.Fprint(w, address)
	})}
	go func() { _ = server.Serve(listener) }() // ends with Close
	return server, nil
}

// browse waits until the web server sees both branches with the addresses of the preferred gateway.
func (o *office) browse(ctx context.Context) {
	for _, client := range []struct{ host, version, want string }{{"pc", "4", exitIPv4}, {"pc", "6", exitIPv6}, {"dc2", "4", exitIPv4}} {
		fetch := fmt.Sprintf("curl -q -sS --noproxy '*' --max-time 10 -%s %s | grep -Fx %s", client.version, wwwName, client.want)
		o.task(fmt.Sprintf("%s fetches %s through the exit over IPv%s", client.host, wwwName, client.version), o.awaitShell(ctx, client.host, fetch))
	}
}

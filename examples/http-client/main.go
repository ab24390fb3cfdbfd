// Http-client fetches a URL through a mesh. It needs no privileges and creates no network interface.
//
//	gateway$ meshd ticket --site laptop
//	laptop$  go run . -join http://192.168.10.5/    (paste the ticket)
//	laptop$  go run . http://192.168.10.5/
//
// The host of the URL is an address in the LAN of a site, or the name of a gateway or a site.
package main

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
)

func main() {
	state := flag.String("state", "state", "`directory` for this gateway's keys and certificate")
	first := flag.Bool("join", false, "first join a mesh, with a ticket from standard input")
	flag.Parse()
	if flag.NArg() != 1 {
		fmt.Fprintln(os.Stderr, "usage: http-client [-state DIR] [-join] URL")
		os.Exit(2)
	}
	config := overlay.Config{Store: overlay.OpenDir(*state)}
	var err error
	if *first {
		fmt.Fprintln(os.Stderr, "paste the ticket:")
		err = join(context.Background(), config, os.Stdin)
	}
	if err == nil {
		err = fetch(context.Background(), config, flag.Arg(0), os.Stdout)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "http-client:", err)
		os.Exit(1)
	}
}

// join exchanges a ticket for a certificate, once. A ticket is a secret, so it is not taken from the command line.
func join(ctx context.Context, config overlay.Config, in io.Reader) error {
	line, err := bufio.NewReader(in).ReadString('\n')
	if err != nil && line == "" {
		return fmt.Errorf("read the ticket: %w", err)
	}
	ticket, err := overlay.ParseTicket(strings.TrimSpace(line))
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	_, err = overlay.Join(ctx, config.Store, ticket, overlay.JoinOptions{ListenPacket: config.ListenPacket})
	return err
}

// fetch starts the gateway, copies the body of url to out, and stops the gateway.
func fetch(ctx context.Context, config overlay.Config, url string, out io.Writer) (err error) {
	mesh, err := overlay.Open(ctx, config)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, mesh.Close()) }()

	client := &http.Client{Transport: &http.Transport{DialContext: mesh.DialContext}, Timeout: time.Minute}
	defer client.CloseIdleConnections()
	response, err := client.Get(url)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("get %s: %s", url, response.Status)
	}
	_, err = io.Copy(out, response.Body)
	return err
}

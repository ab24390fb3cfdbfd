// Http-client fetches a URL through a mesh. It needs no privileges and creates no network interface.
//
//	gateway$ meshd ticket --site laptop --prefix 10.99.0.1/32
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
	"time"

	"github.com/planetmesh/planetmesh/overlay/meshnet"
)

func main() {
	var config meshnet.Config
	flag.StringVar(&config.Dir, "state", "state", "`directory` for this gateway's keys and certificate")
	join := flag.Bool("join", false, "first join a mesh, with a ticket from standard input")
	flag.Parse()
	if flag.NArg() != 1 {
		fmt.Fprintln(os.Stderr, "usage: http-client [-state DIR] [-join] URL")
		os.Exit(2)
	}
	if *join { // a ticket is a secret, so it is not taken from the command line
		fmt.Fprintln(os.Stderr, "paste the ticket:")
		config.Ticket, _ = bufio.NewReader(os.Stdin).ReadString('\n') // Start reports a missing one
	}
	if err := fetch(context.Background(), config, flag.Arg(0), os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "http-client:", err)
		os.Exit(1)
	}
}

// fetch starts the gateway, copies the body of url to out, and stops the gateway.
func fetch(ctx context.Context, config meshnet.Config, url string, out io.Writer) (err error) {
	g, err := meshnet.Start(ctx, config)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.Close()) }()

	client := g.HTTPClient()
	client.Timeout = time.Minute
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

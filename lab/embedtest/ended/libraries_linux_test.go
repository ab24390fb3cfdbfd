package ended

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/yamux"
	"golang.org/x/crypto/ssh"

	"github.com/planetmesh/planetmesh/overlay/meshnet"
	"github.com/planetmesh/planetmesh/overlay/meshtest"
	"github.com/planetmesh/planetmesh/planet"
)

// A library starts an echo server on a listener, and returns a function that bounces a message on a stream of one connection.
type library func(t *testing.T, l net.Listener, client *meshnet.Gateway) (bounce func([]byte) ([]byte, error))

// Each of these holds a mutex while it waits for the network, and so needs real time.
var libraries = map[string]library{"ssh": startSSH, "http2": startHTTP2, "yamux": startYamux}

func TestLibrariesCarryLargeConcurrentStreams(t *testing.T) {
	t.Parallel()
	link := planet.Change{Pair: planet.Pair{From: "a", To: "b"}, Link: planet.Link{Delay: 20 * time.Millisecond}}
	sites := &planet.Planet{Sites: []planet.Site{{Name: "a"}, {Name: "b"}}, Changes: []planet.Change{link}}
	for name, start := range libraries {
		passed := t.Run(name, func(t *testing.T) {
			meshtest.RunWith(t, meshtest.Options{Planet: sites, RealTime: true}, func(t *testing.T, p *meshtest.Planet) {
				bounce := start(t, must(p.Gateway("a").Listen("tcp", ":80")), p.Gateway("b"))
				var streams sync.WaitGroup
				for range 4 {
					streams.Go(func() {
						message := make([]byte, 1<<20)
						_, _ = rand.Read(message)
						if got, err := bounce(message); err != nil || !bytes.Equal(got, message) {
							t.Errorf("%d of %d bytes have come back: %v", len(got), len(message), err)
						}
					})
				}
				streams.Wait()
			})
		})
		if passed {
			results.libraries.Add(1)
		}
	}
}

func echo(stream io.ReadWriteCloser) {
	_, _ = io.Copy(stream, stream) // the client compares
	_ = stream.Close()
}

func bounceOn(stream io.ReadWriteCloser, message []byte) ([]byte, error) {
	defer stream.Close()
	written := make(chan error, 1)
	go func() {
		_, err := stream.Write(message)
		written <- err
	}()
	got := make([]byte, len(message))
	n, err := io.ReadFull(stream, got)
	return got[:n], errors.Join(err, <-written)
}

func startSSH(t *testing.T, l net.Listener, client *meshnet.Gateway) func([]byte) ([]byte, error) {
	key := must(ssh.NewSignerFromKey(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))))
	go func() {
		config := &ssh.ServerConfig{NoClientAuth: true}
		config.AddHostKey(key)
		_, channels, requests, err := ssh.NewServerConn(must(l.Accept()), config)
		if err != nil {
			return // the client fails too
		}
		go ssh.DiscardRequests(requests)
		for offered := range channels {
			if channel, requests, err := offered.Accept(); err == nil {
				go ssh.DiscardRequests(requests)
				go echo(channel)
			}
		}
	}()
	config := &ssh.ClientConfig{HostKeyCallback: ssh.FixedHostKey(key.PublicKey())}
	conn, channels, requests, err := ssh.NewClientConn(must(client.DialContext(t.Context(), "tcp", "a:80")), "a:80", config)
	check(t, err)
	session := ssh.NewClient(conn, channels, requests)
	return func(message []byte) ([]byte, error) {
		channel, requests, err := session.OpenChannel("echo", nil)
		if err != nil {
			return nil, err
		}
		go ssh.DiscardRequests(requests)
		return bounceOn(channel, message)
	}
}

func startYamux(t *testing.T, l net.Listener, client *meshnet.Gateway) func([]byte) ([]byte, error) {
	config := yamux.DefaultConfig()
	config.LogOutput = io.Discard
	config.ConnectionWriteTimeout = 2 * time.Minute // for a busy machine
	go func() {
		server := must(yamux.Server(must(l.Accept()), config))
		for stream, err := server.Accept(); err == nil; stream, err = server.Accept() {
			go echo(stream)
		}
	}()
	session := must(yamux.Client(must(client.DialContext(t.Context(), "tcp", "a:80")), config))
	return func(message []byte) ([]byte, error) {
		stream, err := session.Open()
		if err != nil {
			return nil, err
		}
		return bounceOn(stream, message)
	}
}

func startHTTP2(t *testing.T, l net.Listener, client *meshnet.Gateway) func([]byte) ([]byte, error) {
	var h2c http.Protocols
	h2c.SetUnencryptedHTTP2(true)
	server := &http.Server{Protocols: &h2c, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(w, r.Body) // the client compares
	})}
	go func() { _ = server.Serve(l) }() // ends with the gateway
	c := &http.Client{Transport: &http.Transport{Protocols: &h2c, DialContext: client.DialContext}}
	check(t, must(c.Get("http://a/")).Body.Close()) // the streams share this connection
	return func(message []byte) ([]byte, error) {
		response, err := c.Post("http://a/", "", bytes.NewReader(message))
		if err != nil {
			return nil, err
		}
		defer response.Body.Close()
		return io.ReadAll(response.Body)
	}
}

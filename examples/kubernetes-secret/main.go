// Kubernetes-secret is a web server in a pod that keeps its mesh identity in a Secret, so it needs no volume. It
// tells each caller who the caller is.
//
//	meshd ticket --site app --prefix 10.99.0.1/32 > ticket
//	kubectl create secret generic app-ticket --from-file ticket
//	kubectl apply -f statefulset.yaml
//
// Copy store.go into your own program.
package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/overlay/meshnet"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	store, err := newSecretStore(os.Getenv("KUBERNETES_SERVICE_HOST"), os.Getenv("KUBERNETES_SERVICE_PORT"),
		"/var/run/secrets/kubernetes.io/serviceaccount", os.Getenv("STATE_SECRET"))
	if err == nil {
		err = serve(ctx, meshnet.Config{Ticket: os.Getenv("MESH_TICKET"), Store: store, Logger: slog.Default()})
	}
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "kubernetes-secret:", err)
		os.Exit(1)
	}
}

// serve answers on port 80 of the mesh until ctx ends.
func serve(ctx context.Context, cfg meshnet.Config) (err error) {
	g, err := meshnet.Start(ctx, cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.Close()) }()
	listener, err := g.Listen("tcp", ":80")
	if err != nil {
		return err
	}
	server := &http.Server{ReadHeaderTimeout: 10 * time.Second, Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		caller, err := g.WhoIs(r.RemoteAddr)
		if err != nil {
			http.Error(w, err.Error(), http.StatusForbidden)
			return
		}
		fmt.Fprintf(w, "hello, %s of %s\n", caller.Site, caller.Organisation)
	})}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

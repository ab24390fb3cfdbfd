package controller

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"sync/atomic"
	"time"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/util/cert"

	"github.com/planetmesh/planetmesh/testbed/agent/kube"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

const (
	webhookAddress = ":8443" // the targetPort of the Service in the manifest
	maxReview      = 7 << 20 // an AdmissionReview has the old and the new object, each within the API server's 3 MiB
	// The certificate exists only in this process, and each new process creates its own. So it need not expire.
	certificateLifetime = 20 * 365 * 24 * time.Hour
	// The certificate is published again at this interval, because kubectl replace of the manifest removes the caBundle.
	publishInterval = 30 * time.Second
)

// serveWebhook validates Planets for the API server until ctx ends. It creates a self-signed certificate, and publishes
// that certificate as the caBundle of the webhook's configuration. /ready fails until the certificate is published.
func serveWebhook(ctx context.Context, client *kube.Client, log *slog.Logger) error {
	chain, key, err := cert.GenerateSelfSignedCertKeyWithOptions(cert.SelfSignedCertKeyOptions{
		Host: planetapi.Controller + "." + planetapi.Namespace + ".svc", MaxAge: certificateLifetime,
	})
	if err != nil {
		return err
	}
	pair, err := tls.X509KeyPair(chain, key)
	if err != nil {
		return err
	}
	var published atomic.Bool
	go func() {
		for ctx.Err() == nil {
			err := kube.Patch(ctx, client, kube.Target{Resource: kube.Webhooks, Name: planetapi.Controller}, types.JSONPatchType,
				[]patchOperation{{"add", "/webhooks/0/clientConfig/caBundle", chain}})
			if err != nil {
				log.Error("cannot publish the certificate of the webhook; trying again", "error", err)
				time.Sleep(resync)
				continue
			}
			published.Store(true)
			time.Sleep(publishInterval)
		}
	}()
	mux := http.NewServeMux()
	mux.HandleFunc("POST /validate", validate)
	mux.HandleFunc("GET /ready", func(w http.ResponseWriter, _ *http.Request) {
		if !published.Load() {
			http.Error(w, "the API server does not have the certificate yet", http.StatusServiceUnavailable)
		}
	})
	server := &http.Server{
		Addr: webhookAddress, Handler: mux, TLSConfig: &tls.Config{Certificates: []tls.Certificate{pair}},
		ReadTimeout: updateTimeout, IdleTimeout: 2 * time.Minute, ErrorLog: slog.NewLogLogger(log.Handler(), slog.LevelWarn),
	}
	context.AfterFunc(ctx, func() { _ = server.Close() })
	if err := server.ListenAndServeTLS("", ""); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// review is an AdmissionReview of admission.k8s.io/v1.
type review struct {
	APIVersion string `json:"apiVersion"`
	Kind       string `json:"kind"`
	Request    *struct {
		UID    string
		Object struct{ Spec planetapi.Spec }
	} `json:"request,omitempty"`
	Response struct {
		UID      string   `json:"uid"`
		Allowed  bool     `json:"allowed"`
		Warnings []string `json:"warnings,omitempty"`
		Status   struct {
			Message string `json:"message"`
		} `json:"status,omitzero"`
	} `json:"response"`
}

// validate answers an AdmissionReview. It allows a Planet whose spec compiles, and passes on the warnings.
func validate(w http.ResponseWriter, r *http.Request) {
	var in review
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxReview)).Decode(&in); err != nil || in.Request == nil {
		http.Error(w, "want an AdmissionReview of a Planet", http.StatusBadRequest)
		return
	}
	out := review{APIVersion: in.APIVersion, Kind: in.Kind}
	_, warnings, err := in.Request.Object.Spec.Compile()
	out.Response.UID = in.Request.UID
	out.Response.Allowed = err == nil
	out.Response.Warnings = warnings
	if err != nil {
		out.Response.Status.Message = err.Error()
	}
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(out) // the API server reports a broken connection
}

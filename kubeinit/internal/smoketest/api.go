package smoketest

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"
)

// apiLimit is how long an API server may take.
const apiLimit = 8 * time.Second

// try requests /readyz, which needs no credentials by default.
func (a *API) try(ctx context.Context) []Fault {
	if err := a.ask(ctx); err != nil {
		return []Fault{{What: WhatAPI, Text: fmt.Sprintf("the API at %s: %v", a.Address, err)}}
	}
	return nil
}

func (a *API) ask(ctx context.Context) error {
	ca, err := os.ReadFile(a.CA)
	if err != nil {
		return err
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(ca) {
		return fmt.Errorf("no certificate in %s", a.CA)
	}
	ctx, cancel := context.WithTimeout(ctx, apiLimit)
	defer cancel()
	// No proxy of the environment: the address is in the cluster.
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}, DisableKeepAlives: true}
	defer transport.CloseIdleConnections()
	client := &http.Client{Transport: transport, CheckRedirect: func(*http.Request, []*http.Request) error { return errors.New("unexpected redirect") }}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+a.Address.String()+"/readyz", nil)
	if err != nil {
		return err
	}
	res, err := client.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	if _, err := io.Copy(io.Discard, io.LimitReader(res.Body, 64<<10)); err != nil {
		return err
	}
	switch res.StatusCode {
	case http.StatusOK, http.StatusUnauthorized, http.StatusForbidden: // the last two: anonymous access is disabled
		return nil
	}
	return fmt.Errorf("GET /readyz: %s", res.Status)
}

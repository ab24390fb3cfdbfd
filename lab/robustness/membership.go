//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// setUp founds the mesh, and adds the sites that do not join later.
func (r *run) setUp(ctx context.Context) error {
	if err := r.joinSite(ctx, scenario.Hub); err != nil {
		return err
	}
	if r.scenario.UsesExit() {
		if err := r.act(ctx, scenario.Step{Op: scenario.GrantExit, Site: scenario.Hub}); err != nil {
			return err
		}
	}
	g, ctx := errgroup.WithContext(ctx)
	for _, s := range r.scenario.Sites {
		g.Go(func() error { return r.joinSite(ctx, s) })
	}
	return g.Wait()
}

// joinSite has those daemons of a site join, one after the other, that are members in the model.
func (r *run) joinSite(ctx context.Context, s scenario.Site) error {
	for _, d := range r.daemons {
		if d.site.N != s.N || !r.model.Connected(d.name) {
			continue
		}
		if err := r.join(ctx, d); err != nil {
			return err
		}
	}
	return nil
}

// join enrols a daemon at its issuer, and starts that daemon and its attached peers.
func (r *run) join(ctx context.Context, d *daemon) (err error) {
	if err := errors.Join(r.eachAttached(ctx, d, scenario.Router, r.startRouter), r.eachAttached(ctx, d, scenario.Client, r.startClient)); err != nil {
		return err
	}
	identity := []string{"--site", d.siteName, "--gateway", d.name}
	for _, p := range d.grant {
		identity = append(identity, "--prefix", p.String())
	}
	issuer := r.daemon(d.site.Issuer())
	command := []string{"join", "-"}
	switch {
	case d == r.daemons[0]:
		if err := r.enrol(ctx, d, append([]string{"init", "--mesh", scenario.MeshName}, identity...)...); err != nil {
			return err
		}
		return r.applyDocument(ctx, d)
	case d == issuer:
		issuer = r.daemons[0]
		command = append(command, identity...)
		ranges := d.site.Ranges()
		identity = []string{"--org", d.site.Org(), "--site-prefix", d.site.Label(""), "--prefix", ranges[0].String(), "--prefix", ranges[1].String()}
	case d.pool != nil:
		identity = append([]string{"--site", d.siteName, "--uses", "unlimited"}, d.pool...)
	}
	if first := d.siteName + "-1"; d.pool != nil && d.name != first {
		d.ticket = r.daemon(first).ticket
	} else {
		d.ticket, err = r.insist(ctx, issuer, "", append([]string{"ticket", "--state", stateDir}, identity...)...)
	}
	if err != nil {
		return err
	}
	if err := r.enrol(ctx, d, command...); err != nil {
		return err
	}
	if d == r.daemon(d.site.Issuer()) { // a new organisation is closed
		if err := r.applyDocument(ctx, d); err != nil {
			return err
		}
	}
	return r.grantDomains(ctx, d)
}

// enrol runs the command that creates a daemon's state, starts that daemon, and connects its phone.
func (r *run) enrol(ctx context.Context, d *daemon, command ...string) error {
	if err := r.writeConfig(d); err != nil {
		return err
	}
	if _, err := r.insist(ctx, d, d.ticket, append(command, "--state", stateDir, "--config", configFile)...); err != nil {
		return err
	}
	if err := r.start(ctx, d); err != nil {
		return err
	}
	return r.eachAttached(ctx, d, scenario.Phone, r.connectPhone)
}

// reinstall turns the host of a daemon into a new machine, which joins with the daemon's ticket.
func (r *run) reinstall(ctx context.Context, d *daemon) error {
	r.lab.Stop(ctx, d.name) //nolint:errcheck // the process may have ended; if it still runs, the next process does not start
	if err := r.lab.Shell(ctx, d.name, "rm -r "+stateDir); err != nil {
		return err
	}
	return r.enrol(ctx, d, "join", "-")
}

func (r *run) replace(ctx context.Context, d *daemon) (err error) {
	d.ticket, err = r.insist(ctx, r.daemon(d.site.Issuer()), "", "replace", d.name)
	if err != nil {
		return err
	}
	return r.reinstall(ctx, d)
}

// addIssuer appoints an issuer, and lists that issuer in the document of its organisation.
func (r *run) addIssuer(ctx context.Context, d *daemon) error {
	if _, err := r.insist(ctx, r.daemons[0], "", "issuer", "add", d.name, "--yes"); err != nil {
		return err
	}
	err := meshlab.Await(ctx, func() error { return r.query(ctx, d, "tickets", "", new(struct{})) }) // only an issuer answers
	if err != nil {
		return err
	}
	return r.applyDocument(ctx, r.daemon(d.site.Issuer()))
}

// checkAudit reports the members, phones and clients of a site whose admission is missing from the audit log.
func (r *run) checkAudit(ctx context.Context, s scenario.Site) (findings []finding) {
	for _, e := range r.scenario.Endpoints() {
		if e.Site.N != s.N || !e.Member() && !e.Is(scenario.Phone, scenario.Client) || !r.model.Connected(e.Daemon) {
			continue
		}
		at := r.daemon(s.Issuer())
		name := e.Name
		if e.Attached() {
			at = r.daemon(e.Daemon)
		}
		if e.Is(scenario.Phone) {
			name = phoneName
		}
		type event struct{ Gateway, Text string }
		var audit struct{ Events []event }
		err := r.query(ctx, at, "audit", "", &audit)
		if !slices.ContainsFunc(audit.Events, func(e event) bool { return e.Gateway == name || strings.Contains(e.Text, name) }) {
			err = errors.Join(err, fmt.Errorf("no event of %s names %s", at.name, name))
			findings = append(findings, finding{invariant: "audit", subject: e.Name, text: err.Error(), class: string(e.Kind)})
		}
	}
	return findings
}

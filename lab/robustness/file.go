//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/robustness/model"
	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// staleFile is a colleague's export from before the last change.
const staleFile = "/run/netlab/stale.yaml"

// editFile exports the organisation of a site, and writes that file with the policy of the model, the management network
// of the site and a new pool. With deletesPool, the file also leaves out the pool of the site's ephemeral members.
func (r *run) editFile(ctx context.Context, s scenario.Site, deletesPool bool) error {
	issuer := r.daemon(s.Issuer())
	exported, err := r.insist(ctx, issuer, "", "export")
	if err != nil {
		return err
	}
	base, _, _ := strings.Cut(exported, "\n")
	_, sites, _ := strings.Cut(exported, "\nsites:\n")
	gateway := fmt.Sprintf("{name: %s, prefixes: [", s.Gateways()[0])
	sites = strings.Replace(sites, gateway, gateway+managementPrefix(s)+", ", 1)
	sites += fmt.Sprintf("  - {name: %s, pools: [{prefix: 10.%d.200.0/24, ephemeral: true}]}\n", newPool(s), s.N)
	for _, name := range r.ephemeralSites(s) {
		if deletesPool {
			sites = regexp.MustCompile(`(?m)^  - name: `+name+`\n(    .*\n)*`).ReplaceAllString(sites, "")
		}
	}
	text := base + "\n" + r.documentText(s.Org()) + "sites:\n" + sites
	return r.lab.World().Host(issuer.name).WriteFile(documentFile, []byte(text), 0o600)
}

func newPool(s scenario.Site) string { return s.Label("build") }

func managementPrefix(s scenario.Site) string {
	return subnets(s.Addrs(scenario.ManagementSubnet, 0), 24)[0].String()
}

func (r *run) ephemeralSites(s scenario.Site) (names []string) {
	for _, e := range r.scenario.Endpoints() {
		if e.Site.N == s.N && e.Is(scenario.Ephemeral) {
			names = append(names, e.SiteName)
		}
	}
	return names
}

func (r *run) applyUnconfirmed(ctx context.Context, s scenario.Site) error {
	if err := r.editFile(ctx, s, false); err != nil {
		return err
	}
	_, err := r.insist(ctx, r.daemon(s.Issuer()), "", "apply", documentFile, "--yes", "--confirm-within", "1h")
	return errors.Join(err, r.wantFile(ctx, s, true))
}

// rollBack shortens the time for the confirmation, and waits for the rollback.
func (r *run) rollBack(ctx context.Context, s scenario.Site) error {
	issuer := r.daemon(s.Issuer())
	return meshlab.Await(ctx, func() error {
		var policy struct{ RollbackAt time.Time }
		if err := r.query(ctx, issuer, "policy", "", &policy); err != nil {
			return err
		}
		if time.Until(policy.RollbackAt) > time.Minute { // the command fails if the rollback comes before the gateways have reported
			_, _ = r.command(ctx, issuer, "", "apply", documentFile, "--yes", "--confirm-within", "2s")
		}
		if !policy.RollbackAt.IsZero() {
			return errors.New("the file is not rolled back")
		}
		return r.wantFile(ctx, s, false)
	})
}

// applyFile keeps a stale export, and applies the edited file. With kills, the issuer is killed during the first attempt.
func (r *run) applyFile(ctx context.Context, s scenario.Site, kills bool) error {
	issuer := r.daemon(s.Issuer())
	stale, err := r.insist(ctx, issuer, "", "export")
	err = errors.Join(err, r.lab.World().Host(issuer.name).WriteFile(staleFile, []byte(stale), 0o600), r.editFile(ctx, s, true))
	if err == nil && kills {
		err = r.killDuringApply(ctx, issuer)
	}
	if err != nil {
		return err
	}
	if applied, err := r.hasFile(ctx, s); err != nil || applied {
		return err
	}
	_, err = r.insist(ctx, issuer, "", "apply", documentFile, "--yes")
	return errors.Join(err, r.wantFile(ctx, s, true))
}

// killDuringApply kills an issuer at a random moment before or soon after its commit, and starts the issuer again.
func (r *run) killDuringApply(ctx context.Context, issuer *daemon) error {
	random := rand.New(rand.NewPCG(r.scenario.Seed, uint64(issuer.site.N)))
	committed := fmt.Sprintf("/proc/%d/root%s/policy.applying", r.lab.Process(issuer.name).Pid(), stateDir)
	applying, ended := context.WithCancel(ctx)
	go func() {
		defer ended()
		_, _ = r.command(ctx, issuer, "", "apply", documentFile, "--yes") // may fail with its daemon
	}()
	for awaitsCommit := random.IntN(4) > 0; awaitsCommit && sleep.For(applying, 2*time.Millisecond) == nil; {
		_, err := os.Stat(committed)
		awaitsCommit = err != nil
	}
	_ = sleep.For(applying, time.Millisecond<<random.IntN(10)) // at the latest, the issuer is killed when the command ends
	err := errors.Join(r.lab.Kill(issuer.name), r.start(ctx, issuer))
	<-applying.Done() // after the commit, the command waits for its daemon to return
	return err
}

// hasFile reports whether the organisation has all changes of editFile. It returns an error if the organisation has only some.
func (r *run) hasFile(ctx context.Context, s scenario.Site) (bool, error) {
	issuer := r.daemon(s.Issuer())
	text, err := r.insist(ctx, issuer, "", "export")
	if err != nil {
		return false, err
	}
	_, sites, _ := strings.Cut(text, "\nsites:\n")
	hasRules := strings.Contains(text, versionComment(model.Policy{Version: r.model.FileVersion(s)}))
	hasGrant := strings.Contains(sites, managementPrefix(s))
	hasPool := strings.Contains(sites, newPool(s))
	if hasRules != hasGrant || hasGrant != hasPool {
		return false, fmt.Errorf("%s has only a part of the file: rules %t, grant %t, pool %t", issuer.name, hasRules, hasGrant, hasPool)
	}
	return hasRules, nil
}

func (r *run) wantFile(ctx context.Context, s scenario.Site, want bool) error {
	applied, err := r.hasFile(ctx, s)
	if err == nil && applied != want {
		err = fmt.Errorf("the organisation has the changes of the file: %t, want %t", applied, want)
	}
	return err
}

// applyStaleFile fails unless the issuer refuses the file, also with consent.
func (r *run) applyStaleFile(ctx context.Context, s scenario.Site) error {
	_, err := r.command(ctx, r.daemon(s.Issuer()), "", "apply", staleFile, "--yes")
	if err == nil || !strings.Contains(err.Error(), "is stale") {
		return errors.Join(errors.New("the stale file is not refused as stale"), err)
	}
	return r.wantFile(ctx, s, true)
}

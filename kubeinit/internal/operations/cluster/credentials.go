package cluster

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/certs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/encryption"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kubeconfig"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// IssueKubeconfig writes an administrator's kubeconfig to the file out or, if out is empty, to the console. It returns
// the name of the context if it has merged the kubeconfig into an existing file.
func IssueKubeconfig(ctx context.Context, c Console, file, out string, o certs.KubeconfigOptions) (merged string, err error) {
	check := func(inv *inventory.Inventory) error {
		if o.Server == "" && inv.Cluster.Expose.Has(inventory.ExposeAPI) {
			o.Server = inv.Cluster.ExternalName()
		}
		if _, err := o.Check(inv); err != nil || out == "" {
			return err
		}
		if err := kubeconfig.MakeDefaultDirectory(out); err != nil {
			return err
		}
		return kubeconfig.Check(out)
	}
	err = sessionConfig{file: file, check: check}.withSession(ctx, c, func(ctx context.Context, s *session) error {
		o.User = userAtHost()
		text, err := certs.Kubeconfig(ctx, s.inv, s.hosts, o)
		if err != nil {
			return err
		}
		s.warnOfClosedAPI(ctx, o.Server)
		if out != "" {
			merged, err = kubeconfig.Save(out, text)
			return err
		}
		_, err = c.Out.Write(text)
		return err
	})
	return merged, err
}

// warnOfClosedAPI warns if a kubeconfig does not work outside the mesh. A control plane that is a member has its nodeIP
// inside the mesh, so other machines reach its API only if the cluster exposes the API under an external name.
//
// server is the address of the API in the kubeconfig. Empty means the cluster's endpoint, whose name only nodes resolve.
func (s *session) warnOfClosedAPI(ctx context.Context, server string) {
	if !slices.ContainsFunc(s.inv.Members(), (*inventory.Host).IsControlPlane) {
		return
	}
	d, err := readDecisions(ctx, s.inv, s.hosts)
	isFiltered := d != nil && d.Exposed != nil && !d.Exposed.Has(inventory.ExposeAPI)
	isMeshAddress := slices.ContainsFunc(s.inv.Members(), func(h *inventory.Host) bool { return h.NodeIP.String() == server })
	fix := "for other machines, set expose: [api] and externalNames: [ADDRESS] in " + s.file + ", and run kubeinit apply"
	switch {
	case server == "":
		s.warn("this kubeconfig works only on the nodes; " + fix)
	case isMeshAddress, isFiltered:
		s.warn("this kubeconfig works only in the mesh; " + fix)
	case err != nil:
		s.warn(fmt.Sprintf("it is unknown whether this kubeconfig works outside the mesh: %v", err))
	}
}

// RenewCertificates renews the certificates of the named control planes, or of all if there are no names.
func RenewCertificates(ctx context.Context, c Console, file string, names []string, breakLock bool) error {
	check := func(inv *inventory.Inventory) error { return checkControlPlaneNames(inv, names, file) }
	o := sessionConfig{file: file, locked: true, breakLock: breakLock, check: check}
	return o.withSession(ctx, c, func(ctx context.Context, s *session) error {
		if err := s.checkAddresses(ctx); err != nil {
			return err
		}
		due := s.dueCertificates(ctx, func(name string) bool { return len(names) == 0 || slices.Contains(names, name) })
		due.ControlPlanes = nil // certs.Renew below renews the control planes, whether they are due or not
		kubeletErr := due.Renew(ctx, s.inv, s.hosts, c.println)
		if err := certs.Renew(ctx, s.inv, s.hosts, names, c.println); err != nil {
			return errors.Join(kubeletErr, err)
		}
		certs.RenewKubelets(ctx, s.inv, s.hosts, names, c.println)
		return kubeletErr
	})
}

// dueCertificates warns of the certificates that are due for renewal on the chosen hosts, and returns the hosts that have them.
func (s *session) dueCertificates(ctx context.Context, chosen func(name string) bool) certs.Due {
	hosts := maps.Clone(s.hosts)
	maps.DeleteFunc(hosts, func(name string, _ host.Host) bool { return s.skipped[name] || !chosen(name) })
	due, err := certs.FindDue(ctx, s.inv, hosts)
	if err != nil {
		s.warn(fmt.Sprintf("the expiry of certificates is unknown: %v", err))
	}
	for _, reason := range due.Reasons {
		s.warn(reason)
	}
	return due
}

func everyHost(string) bool { return true }

// warnOfCertificates names the certificates that are due, in a run that does not renew them.
func (s *session) warnOfCertificates(ctx context.Context) {
	if len(s.dueCertificates(ctx, everyHost).Reasons) > 0 {
		s.warn("kubeinit apply renews these certificates first, unless it has --plan")
	}
}

// renewCertificates renews the certificates that are due. It precedes the plan, which needs the API. A failure is only a
// warning, because the run may be what repairs the cause, such as a missing etcd member.
func (a *Apply) renewCertificates(ctx context.Context, s *session) error {
	if a.Plan != "" { // a run with a saved plan makes only the changes in that plan
		s.warnOfCertificates(ctx)
		return nil
	}
	if err := checkNotRestoring(ctx, s); err != nil {
		return err
	}
	due := s.dueCertificates(ctx, everyHost)
	if len(due.Reasons) > 0 && !a.Yes {
		if err := s.console.Confirm("Renew these certificates, and restart the components that use them?", "kubeinit apply --yes"); err != nil {
			return err
		}
	}
	if err := due.Renew(ctx, s.inv, s.hosts, s.warn); err != nil {
		s.warn(fmt.Sprintf("%v; repeat with kubeinit apply -f %s", err, s.file))
	}
	return ctx.Err()
}

// RotateSecrets encrypts all Secrets with a new key.
func RotateSecrets(ctx context.Context, c Console, o Options) error {
	return sessionConfig{file: o.File, locked: true, breakLock: o.BreakLock}.withSession(ctx, c, func(ctx context.Context, s *session) error {
		if err := s.confirmDestructive(ctx, phase.Plan{}, func() error {
			return s.confirmLosses(o.Yes, "Replace the key?", "the present key of the Secrets, which older etcd snapshots need")
		}); err != nil {
			return err
		}
		return encryption.Rotate(ctx, s.inv, s.hosts, rand.Reader, c.println)
	})
}

package tenant

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
)

// The systemd units that run Expire on a control plane. Because the host runs it, no pod needs the right to stop tenants.
const (
	ExpiryTimer       = "kubeinit-tenant-expiry.timer"
	ExpiryService     = "kubeinit-tenant-expiry.service"
	ExpiryTimerFile   = "/etc/systemd/system/" + ExpiryTimer
	ExpiryServiceFile = "/etc/systemd/system/" + ExpiryService
)

// ExpiryUnits returns the contents of ExpiryServiceFile and ExpiryTimerFile. program is the path of kubeinit on the host.
func ExpiryUnits(program string) (service, timer []byte) {
	const header = "# written by kubeinit; changes are overwritten\n[Unit]\nDescription=Stop the pods of tenants whose lifetime has ended\n\n"
	return []byte(header + "[Service]\nType=oneshot\nExecStart=" + program + " agent tenants expire\nTimeoutStartSec=10min\nSyslogLevel=warning\nLogLevelMax=notice\n"),
		[]byte(header + "[Timer]\nOnActiveSec=60s\nOnUnitInactiveSec=60s\nAccuracySec=5s\n\n[Install]\nWantedBy=timers.target\n")
}

// Expire suspends the tenants whose lifetime has ended, and returns their names. Their objects stay.
func Expire(ctx context.Context, api API, now time.Time) (names []string, err error) {
	all, err := List(ctx, api, now)
	errs := []error{err}
	for _, s := range all {
		if s.State != Expiring {
			continue
		}
		if err := suspend(ctx, api, s); err != nil {
			errs = append(errs, fmt.Errorf("tenant %s: %w", s.Name, err))
			continue
		}
		names = append(names, s.Name)
	}
	return names, errors.Join(errs...)
}

// suspend revokes a tenant's tokens and stops its pods. It is idempotent. It deletes the RoleBinding first, because
// the RoleBinding would let the tenant create the ServiceAccount again.
func suspend(ctx context.Context, api API, s Status) error {
	if _, err := kubectl(ctx, api, "delete", "-n", s.Namespace, "--ignore-not-found", "--wait=false",
		"rolebinding/"+objectName, "serviceaccount/"+objectName, "clusterrolebinding/kubeinit-"+s.Namespace); err != nil {
		return err
	}
	if hasQuota := s.Objects != nil; hasQuota {
		// The limit keeps the tenant's controllers from replacing the deleted pods.
		if err := setLimitToZero(ctx, api, s.Tenant, "pods"); err != nil {
			return err
		}
	}
	// --grace-period overrides terminationGracePeriodSeconds, which a tenant could set to years.
	// The selector spares finished pods, so that they keep their logs.
	_, err := kubectl(ctx, api, "delete", "pods", "-n", s.Namespace, "--field-selector=status.phase!=Succeeded,status.phase!=Failed", "--grace-period=30", "--wait=false")
	return err
}

// Remove deletes a tenant with everything in its namespace, and waits until that is gone.
func Remove(ctx context.Context, api API, s Status) error {
	if s.State != Removing { // otherwise the deletion has begun, and only the wait is left
		if err := suspend(ctx, api, s); err != nil {
			return err
		}
		if _, err := kubectl(ctx, api, "delete", "namespace", s.Namespace, "--ignore-not-found", "--wait=false"); err != nil {
			return err
		}
	}
	return kube.Poll(ctx, kube.ReadyTimeout, func() error {
		found, err := list(ctx, api, "namespaces", named(s.Namespace))
		if len(found) > 0 {
			return cli.Hint(fmt.Errorf("the tenant has no access any more, but namespace %s still exists", s.Namespace),
				"a node may be down, or an object has a finalizer: kubectl describe namespace "+s.Namespace)
		}
		return err
	})
}

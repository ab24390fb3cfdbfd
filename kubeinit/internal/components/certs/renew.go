package certs

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Renew has kubeadm renew the certificates of the named control planes (all if names is empty), and restarts the components.
//
// To keep the API available, Renew works on one host and one pod at a time, each after the previous one is ready. etcd must
// be healthy before each host, unless the host's certificates are about to expire.
//
// If no API server responds at the start, as when all certificates have expired, there is no availability to protect.
// Renew then skips these checks, and waits for the API servers only after the last host.
func Renew(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, names []string, log func(line string)) error {
	var planes []*inventory.Host
	for _, h := range inv.With(inventory.ControlPlane) {
		if len(names) == 0 || slices.Contains(names, h.Name) {
			planes = append(planes, h)
		}
	}
	for _, name := range names {
		if !slices.ContainsFunc(planes, func(h *inventory.Host) bool { return h.Name == name }) {
			return cli.Usage(fmt.Errorf("%s is not a control plane", name))
		}
	}
	api := kube.NewClient(inv, hosts, "")
	_, err := api.ReadyControlPlane(ctx)
	if errors.Is(err, kube.ErrNoCluster) || ctx.Err() != nil {
		return err
	}
	r := &renewal{api: api, inv: inv, log: log, apiWasUp: err == nil}
	if !r.apiWasUp {
		log("no API answers: " + err.Error())
	}
	for _, h := range planes {
		if err := r.renew(ctx, h, hosts[h.Name]); err != nil {
			return fmt.Errorf("renew certificates of %s: %w", h.Name, err)
		}
	}
	if r.apiWasUp {
		return nil
	}
	for _, h := range planes {
		if err := kube.WaitReady(ctx, kube.ReadyTimeout, h, hosts[h.Name]); err != nil {
			return err
		}
	}
	return nil
}

// renew renews the certificates of the control plane h, and restarts its static pods. entry is the inventory entry of h.
// renewingFile exists meanwhile, so that FindDue notices an interrupted renewal.
func (r *renewal) renew(ctx context.Context, entry *inventory.Host, h host.Host) error {
	if r.apiWasUp {
		if err := r.checkEtcd(ctx, h); err != nil {
			return err
		}
	}
	if err := r.addNames(ctx, entry, h); err != nil {
		return err
	}
	// etcd's certificate serves as the sample that shows whether kubeadm has renewed anything.
	old, err := readCertificate(ctx, h, etcdCertificate)
	if err != nil {
		return err
	}
	if err := h.WriteFile(ctx, renewingFile, nil, 0o600); err != nil {
		return err
	}
	if _, err := h.Run(ctx, host.Command{Args: []string{"kubeadm", "certs", "renew", "all"}}); err != nil {
		return err
	}
	cert, err := readCertificate(ctx, h, etcdCertificate)
	if err != nil {
		return err
	}
	if cert.Equal(old) {
		return fmt.Errorf("%s was not renewed: it is the same as before", etcdCertificate)
	}
	r.log(fmt.Sprintf("%s: renewed until %s", entry.Name, cert.NotAfter.Format(time.DateOnly)))
	for _, p := range kube.StaticPods {
		if err := r.restart(ctx, entry, h, p, cert.SerialNumber.Text(16)); err != nil {
			return fmt.Errorf("restart %s: %w", p.Name, err)
		}
		r.log(fmt.Sprintf("%s: %s restarted", entry.Name, p.Name))
	}
	return h.Remove(ctx, renewingFile)
}

// checkEtcd fails if etcd is not healthy, and the renewal on h can wait.
func (r *renewal) checkEtcd(ctx context.Context, h host.Host) error {
	err := r.api.CheckEtcd(ctx)
	if err == nil {
		return nil
	}
	if e, _ := ReadExpiries(ctx, h); !e.EndsWithin(ControlPlane, urgentBefore) { // an unknown expiry is not urgent
		return err
	}
	r.log(fmt.Sprintf("%s: renewing all the same, because the certificates are about to expire: %v", h.Name(), err))
	return nil
}

// restartScript restarts a static pod. The kubelet stops a pod whose manifest disappears, so the script moves the manifest
// away until the pod's port is closed, and always moves it back. The manifest is parked on disk, because a copy that is lost
// in a reboot would remove the pod permanently. If the script is killed, the next run picks up the parked manifest.
//
// $1 is kubeadm's directory, $2 the name of the pod, $3 its port and $4 the timeout in seconds.
const restartScript = kube.ListensFunc + `set -u
from=$1/manifests/$2.yaml aside=$1/kubeinit-$2.yaml left=$4
[ -e "$from" ] || [ -e "$aside" ] || { echo "$from is missing" >&2; exit 1; }
trap '[ ! -e "$aside" ] || mv -f "$aside" "$from"' EXIT
trap 'exit 1' HUP INT TERM
[ ! -e "$from" ] || mv -f "$from" "$aside" || exit
while listens "$3"; do
	[ "$left" -gt 0 ] || { echo "$2 did not stop" >&2; exit 1; }
	left=$((left - 1))
	sleep 1
done
`

// restart restarts a static pod and, if the API was up at the start of the renewal, waits for the pod. restartScript runs
// as a systemd unit, which outlives the connection. The script ignores renewalID. That argument differs for each renewal,
// so that host.RunUnit does not mistake the unit of an earlier renewal for this unit.
func (r *renewal) restart(ctx context.Context, entry *inventory.Host, h host.Host, p kube.StaticPod, renewalID string) error {
	_, err := host.RunUnit(ctx, h, "renew-"+p.Name, host.Command{Args: []string{
		"sh", "-c", restartScript, "kubeinit-renew", "/etc/kubernetes", p.Name, strconv.Itoa(p.Port), strconv.Itoa(kube.StopSeconds), renewalID,
	}})
	if err != nil || !r.apiWasUp {
		return err
	}
	return p.Wait(ctx, entry, h)
}

// renewal is one run of Renew.
type renewal struct {
	api      *kube.Client
	inv      *inventory.Inventory
	log      func(string)
	apiWasUp bool // the API responded at the start
}

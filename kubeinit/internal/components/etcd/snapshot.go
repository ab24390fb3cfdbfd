package etcd

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Snapshot describes a saved etcd snapshot.
type Snapshot struct {
	Host   string // the control plane that saved the snapshot
	Size   int64  // in bytes
	SHA256 string // the hash of the whole file, in hexadecimal
	Empty  bool   // the snapshot lacks the cluster's objects; see ErrEmpty
}

// A snapshot is downloaded with dd, in chunks of 8 MiB.
const (
	ddBlockSize    = 1 << 20
	blocksPerChunk = 8
)

// TakeSnapshot has an etcd member save a snapshot and copies it to w. The snapshot holds all
// Secrets; no copy stays on the host. After an error, such as a digest mismatch, the data
// written to w is unusable.
//
// If no API server responds, as after quorum loss, each remaining member is queried directly,
// and the one with the highest revision is copied.
func TakeSnapshot(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, w io.Writer) (Snapshot, error) {
	return StreamSnapshot(ctx, inv, hosts, func(host.Host, int64) (io.Writer, error) { return w, nil })
}

// Database is the database file of a member.
const Database = kube.EtcdData + "/member/snap/db"

// StreamSnapshot is TakeSnapshot for a caller that needs to know the snapshot's host and size
// before the download. It passes both to begin, which returns the writer for the snapshot.
func StreamSnapshot(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, begin func(plane host.Host, size int64) (io.Writer, error)) (s Snapshot, err error) {
	a := kube.NewClient(inv, hosts, "")
	// etcd's data directory has the same path in the pod and on the host.
	file := path.Join(kube.EtcdData, "kubeinit-"+strings.ToLower(rand.Text())+".db")
	plane, err := a.FindPlane(ctx)
	if err == nil {
		// First try to save through the API. After any failure, saveWithoutAPI works directly on the hosts.
		// This fails if the member has no pod in the API, as after its Node was deleted.
		if err = Save(ctx, a, plane, file); err != nil {
			err = errors.Join(err, removeSnapshot(ctx, plane, file))
		}
	}
	if err != nil && ctx.Err() == nil {
		plane, err = saveWithoutAPI(ctx, a.Hosts(), file, err)
	}
	if err != nil {
		return s, fmt.Errorf("snapshot: %w", err)
	}
	s.Host = plane.Name()
	err = s.fetch(ctx, plane, file, begin)
	return s, errors.Join(err, removeSnapshot(ctx, plane, file))
}

// removeSnapshot removes a snapshot from a host, even if ctx is cancelled.
func removeSnapshot(ctx context.Context, plane host.Host, file string) error {
	always := context.WithoutCancel(ctx)
	return errors.Join(plane.Remove(always, file), plane.Remove(always, file+".part"))
}

// Save has the member on plane save a snapshot to file, through the API.
func Save(ctx context.Context, a *kube.Client, plane host.Host, file string) error {
	_, err := plane.Run(ctx, withoutTimeout(a.EtcdctlCommand(plane, "snapshot", "save", file)))
	return err
}

// withoutTimeout lifts kubectl's time limit from an etcdctl command. The last --request-timeout wins; 0 means none.
func withoutTimeout(c host.Command) host.Command {
	c.Args = slices.Insert(c.Args, slices.Index(c.Args, "exec"), "--request-timeout", "0")
	return c
}

// fetch copies a snapshot from a host to the writer that begin returns, and checks the digest. It sets Size, Empty and SHA256.
func (s *Snapshot) fetch(ctx context.Context, plane host.Host, file string, begin func(host.Host, int64) (io.Writer, error)) error {
	info, err := plane.Stat(ctx, file)
	if err != nil {
		return err
	}
	w, err := begin(plane, info.Size)
	if err != nil {
		return err
	}
	// While the data passes, keys looks for the objects that kubeadm creates, and sum checks the digest at the snapshot's end.
	var keys keyScanner
	sum := newDigestWriter(io.MultiWriter(w, &keys))
	for n := 0; s.Size < info.Size; n++ {
		c := host.Command{
			Args: []string{
				"dd", "if=" + file, "bs=" + strconv.Itoa(ddBlockSize),
				"count=" + strconv.Itoa(blocksPerChunk), "skip=" + strconv.Itoa(n*blocksPerChunk), "status=none",
			},
			Limit:  ddBlockSize * blocksPerChunk,
			Secret: true,
		}
		out, err := plane.Run(ctx, c)
		if err != nil {
			return err
		}
		if want := min(info.Size-s.Size, int64(c.Limit)); out.Truncated || int64(len(out.Stdout)) != want {
			return fmt.Errorf("%s: %s: received %d bytes instead of %d", plane.Name(), file, len(out.Stdout), want)
		}
		if _, err := io.WriteString(sum, out.Stdout); err != nil {
			return err
		}
		s.Size += int64(len(out.Stdout))
	}
	s.Empty = !keys.found
	s.SHA256 = hex.EncodeToString(sum.all.Sum(nil))
	if err := sum.check(); err != nil {
		return fmt.Errorf("%s: %s: %w", plane.Name(), file, err)
	}
	return nil
}

// saveWithoutAPIScript saves this host's member to the file $3 without quorum, and prints its
// revision. For a stopped member it copies the database under etcd's own lock
// (go.etcd.io/bbolt, flock) and appends the digest that etcd would write.
const saveWithoutAPIScript = kube.ListensFunc + etcdTools + `set -eu
umask 077
trap unmount EXIT
trap 'exit 1' HUP INT TERM
m=$(manifest)
if listens 2379; then
	ctl=$(tool etcdctl)
	url=$(sed -n 's/^ *- --advertise-client-urls=//p' "$m" | head -n 1)
	"$ctl" --endpoints="$url" --cacert="$etc/pki/etcd/ca.crt" --cert="$etc/pki/etcd/healthcheck-client.crt" --key="$etc/pki/etcd/healthcheck-client.key" --command-timeout=10m snapshot save "$3" >&2
else
	flock -w 5 "$data/member/snap/db" cp "$data/member/snap/db" "$3.part"
	openssl dgst -sha256 -binary "$3.part" >"$3"
	cat "$3" >>"$3.part"
	mv -f "$3.part" "$3"
fi
utl=$(tool etcdutl)
"$utl" snapshot status -w fields "$3" | sed -n 's/^"Revision" : //p'
`

// saveWithoutAPI has every reachable control plane save its own member to file, and returns the control plane with the
// highest revision. It removes the file from the other control planes. apiErr is why saving through the API has failed.
func saveWithoutAPI(ctx context.Context, planes []host.Host, file string, apiErr error) (best host.Host, err error) {
	bestRevision := int64(-1)
	errs := []error{apiErr}
	for _, h := range planes {
		out, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", saveWithoutAPIScript, "kubeinit-alone", kube.Dir, kube.EtcdData, file}})
		revision := int64(-1)
		if err == nil {
			revision, err = strconv.ParseInt(strings.TrimSpace(out.Stdout), 10, 64)
			if err != nil {
				err = fmt.Errorf("the etcd database of %s is damaged: etcdutl cannot read its revision", h.Name())
			}
		}
		discarded := h // the host whose copy is not needed, or nil
		if err != nil {
			errs = append(errs, fmt.Errorf("etcd without the API: %w", scriptError(err)))
		} else if revision > bestRevision {
			discarded = best
			best, bestRevision = h, revision
		}
		// host.ErrLost means that the connection to h is broken, so a removal could not reach h.
		if discarded != nil && !errors.Is(err, host.ErrLost) {
			_ = removeSnapshot(ctx, discarded, file) // an unreachable host keeps its copy
		}
	}
	if best == nil {
		return nil, cli.Hint(errors.Join(errs...), "on a control plane: journalctl -u kubelet; ls "+kube.EtcdData+"/member/snap")
	}
	return best, nil
}

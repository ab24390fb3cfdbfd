package etcd

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/kube"
)

// Snapshot is a copy of everything that the API keeps.
type Snapshot struct {
	Host   string // where it was made
	Size   int64  // in bytes
	SHA256 string // of all of it, in hexadecimal
}

// snapshotChunk is how much of a snapshot comes at a time: 8 MiB, in units of dd.
const (
	snapshotUnit  = 1 << 20
	snapshotUnits = 8
)

// TakeSnapshot has a member of etcd write a snapshot and copies it to w. It holds
// every secret of the cluster; nothing of it stays on the host. The error says
// whether it is not as etcd wrote it; what w has got is worth nothing then.
//
// Where no API answers, as after the loss of the quorum, each member that is left is
// asked itself, and the one that knows most is copied.
func TakeSnapshot(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, w io.Writer) (s Snapshot, err error) {
	a := kube.NewClient(inv, hosts, "")
	// A directory that the pod and the host see as the same.
	file := path.Join(kube.EtcdData, "kubeinit-"+strings.ToLower(rand.Text())+".db")
	plane, err := a.FindPlane(ctx)
	if errors.Is(err, kube.ErrNoCluster) {
		return s, err
	}
	if err != nil {
		plane, err = saveWithoutAPI(ctx, a.Hosts(), file, err)
	} else {
		err = Save(ctx, a, plane, file)
	}
	if plane != nil {
		defer func() {
			always := context.WithoutCancel(ctx)
			err = errors.Join(err, plane.Remove(always, file), plane.Remove(always, file+".part"))
		}()
	}
	if err != nil {
		return s, fmt.Errorf("snapshot: %w", err)
	}
	s.Host = plane.Name()
	return s, s.fetch(ctx, plane, file, w)
}

// Save has a member save a snapshot, by way of the API.
func Save(ctx context.Context, a *kube.Client, plane host.Host, file string) error {
	save := a.EtcdctlCommand(plane, "snapshot", "save", file)
	// The last of two wins: however long it takes.
	save.Args = slices.Insert(save.Args, slices.Index(save.Args, "exec"), "--request-timeout", "0")
	_, err := plane.Run(ctx, save)
	return err
}

// fetch copies a snapshot from a host, and checks it.
func (s *Snapshot) fetch(ctx context.Context, plane host.Host, file string, w io.Writer) error {
	info, err := plane.Stat(ctx, file)
	if err != nil {
		return err
	}
	sum := newDigestWriter(w)
	for n := 0; s.Size < info.Size; n++ {
		c := host.Command{
			Args:   []string{"dd", "if=" + file, "bs=" + strconv.Itoa(snapshotUnit), "count=" + strconv.Itoa(snapshotUnits), "skip=" + strconv.Itoa(n*snapshotUnits), "status=none"},
			Limit:  snapshotUnit * snapshotUnits,
			Secret: true,
		}
		out, err := plane.Run(ctx, c)
		if err != nil {
			return err
		}
		if want := min(info.Size-s.Size, int64(c.Limit)); out.Truncated || int64(len(out.Stdout)) != want {
			return fmt.Errorf("%s: %s: %d bytes came instead of %d", plane.Name(), file, len(out.Stdout), want)
		}
		if _, err := io.WriteString(sum, out.Stdout); err != nil {
			return err
		}
		s.Size += int64(len(out.Stdout))
	}
	s.SHA256 = hex.EncodeToString(sum.all.Sum(nil))
	if err := sum.check(); err != nil {
		return fmt.Errorf("%s: %s: %w", plane.Name(), file, err)
	}
	return nil
}

// etcdTools are functions of the shell for the programs of etcd without a pod that
// runs: they come from the image that the host's own member is made from. tool prints
// where one is. Images have etcdutl since Kubernetes takes those that etcd itself
// releases: registry.k8s.io/etcd:3.6.5-0.
const etcdTools = `etc=$1 data=$2 mnt=/run/kubeinit/etcd-image
unmount() { ctr -n k8s.io images unmount --rm "$mnt" >/dev/null 2>&1 || true; rmdir "$mnt" 2>/dev/null || true; }
manifest() { for m in "$etc/manifests/etcd.yaml" "$etc/kubeinit-etcd.yaml"; do [ ! -e "$m" ] || { echo "$m"; return; }; done; echo "$etc/manifests/etcd.yaml is missing" >&2; return 1; }
tool() {
	m=$(manifest) || return
	image=$(sed -n 's/^ *image: *//p' "$m" | head -n 1)
	if [ ! -e "$mnt/usr" ]; then
		unmount
		mkdir -p "$mnt"
		said=$(ctr -n k8s.io images mount "$image" "$mnt" 2>&1) || echo "$said" >&2
	fi
	for p in "$mnt/usr/local/bin/$1" "$(command -v "$1")"; do [ ! -x "$p" ] || { echo "$p"; return; }; done
	echo "neither $image nor this host has $1: put it into /usr/local/bin, in the version of that image" >&2
	return 1
}
`

// saveWithoutAPIScript saves what the member of this host has into the file $3, though there is
// no quorum, and prints its revision. One that does not run has everything in its
// database; the lock on it is etcd's own (go.etcd.io/bbolt, flock), and behind it comes
// the digest that etcd would write.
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

// saveWithoutAPI has every control plane that answers save what its own member of etcd
// has, and returns the one that knows most. why is why the API cannot be asked.
func saveWithoutAPI(ctx context.Context, planes []host.Host, file string, why error) (best host.Host, err error) {
	most := int64(-1)
	errs := []error{why}
	for _, h := range planes {
		out, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", saveWithoutAPIScript, "kubeinit-alone", kube.Dir, kube.EtcdData, file}})
		revision := int64(-1)
		if err == nil {
			revision, err = strconv.ParseInt(strings.TrimSpace(out.Stdout), 10, 64)
		}
		worse := h
		if err != nil {
			errs = append(errs, fmt.Errorf("etcd without the API: %w", scriptError(err)))
		} else if revision > most {
			worse, best, most = best, h, revision
		}
		if worse != nil && !errors.Is(err, host.ErrLost) {
			always := context.WithoutCancel(ctx)
			_ = errors.Join(worse.Remove(always, file), worse.Remove(always, file+".part")) // a host that is lost keeps what it has
		}
	}
	if best == nil {
		return nil, cli.Hint(errors.Join(errs...), "on a control plane: journalctl -u kubelet; ls "+kube.EtcdData+"/member/snap")
	}
	return best, nil
}

// CheckSnapshot reads a snapshot of etcd that lies here, and says what it is: its
// size and digest. The error says why it is none, or damaged.
func CheckSnapshot(open func() (io.ReadCloser, error)) (action.Content, error) {
	r, err := open()
	if err != nil {
		return action.Content{}, err
	}
	defer r.Close()
	sum := newDigestWriter(io.Discard)
	size, err := io.Copy(sum, r)
	if err != nil {
		return action.Content{}, err
	}
	if err := sum.check(); err != nil {
		return action.Content{}, cli.Hint(err, "name a file that kubeinit etcd snapshot or etcdctl snapshot save has written; a database out of a data directory has no digest")
	}
	return action.Content{SHA256: hex.EncodeToString(sum.all.Sum(nil)), Size: size, Open: open}, nil
}

func newDigestWriter(w io.Writer) *digestWriter {
	return &digestWriter{w: w, all: sha256.New(), content: sha256.New()}
}

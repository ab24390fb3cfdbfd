package etcd

import (
	"context"
	"path"
	"strconv"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
)

// seedScript runs prepareScript on a host without etcd data, and moves the new data into place. It takes etcd's tools from
// the image $9.
const seedScript = `image=$9
[ ! -e "$2/member" ] || { echo "$2/member exists" >&2; exit 1; }
` + prepareScript + `mv "$dir/member" "$2/member"
rmdir "$dir"
sync
`

// Seed unpacks a snapshot as the data of a new cluster of one member, on a host that has no
// etcd data. peer is the member's URL; image is etcd's, and must be on the host.
func Seed(ctx context.Context, h host.Host, snapshot action.Content, peer, image string, log func(string)) error {
	r := &restoreRun{id: snapshot.SHA256[:24]}
	if _, err := h.Run(ctx, host.Command{Args: []string{"install", "-d", "-m", "0700", kube.EtcdData}}); err != nil {
		return err
	}
	if err := r.upload(ctx, h, snapshot); err != nil {
		return err
	}
	c := r.script("restore", seedScript, h.Name(), peer, h.Name()+"="+peer, strconv.FormatInt(time.Now().UnixMilli(), 10), strconv.Itoa(minRevisionBump), image)
	c.Output = log
	_, err := h.Run(ctx, c)
	return scriptError(err)
}

// upload puts the snapshot where prepareScript expects it.
func (r *restoreRun) upload(ctx context.Context, h host.Host, snapshot action.Content) error {
	from, err := snapshot.Open()
	if err != nil {
		return err
	}
	defer from.Close()
	return h.Upload(ctx, path.Join(kube.EtcdData, "kubeinit-restore-"+r.id+".db"), from, snapshot.Size, 0o600)
}

package backup

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// SaveSnapshot writes an unencrypted etcd snapshot to a file. An existing file must be a snapshot of a cluster with the same
// CA, and stays as a previous version.
func SaveSnapshot(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, file string) (s etcd.Snapshot, err error) {
	var caHashes []string // the hashes of the cluster's CA; nil unless an existing file has been compared with them
	isOfThisCluster := func(name string) bool {
		c, err := etcd.FileContents(name)
		return err == nil && ownership.SameCA(ownership.Hashes(c.CA), caHashes)
	}
	// outfile.Write calls this guard for an existing file twice: before the snapshot is taken, and just before the replacement.
	guard := func(old io.Reader) error {
		if _, err := etcd.CheckSnapshot(func() (io.ReadCloser, error) { return io.NopCloser(old), nil }); err != nil {
			return errors.New("is not an intact etcd snapshot")
		}
		if s.Host == "" { // the new snapshot is not taken yet
			return nil
		}
		ca, err := hosts[s.Host].ReadFile(ctx, ownership.CAFile)
		if err != nil {
			return fmt.Errorf("cannot be compared with the cluster's CA: %w", err)
		}
		caHashes = ownership.Hashes(ca)
		if !isOfThisCluster(file) {
			return errors.New("is the snapshot of a cluster with another CA")
		}
		return outfile.KeepPrevious(file)
	}
	err = outfile.Write(file, 0o600, guard, func(w io.Writer) (err error) {
		s, err = etcd.TakeSnapshot(ctx, inv, hosts, w)
		if err == nil && s.Empty {
			return etcd.ErrEmpty
		}
		return err
	})
	if err != nil || caHashes == nil {
		return s, err
	}
	return s, outfile.PrunePrevious(file, previousVersions, isOfThisCluster)
}

package backup

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/planetmesh/planetmesh/internal/outfile"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// SaveSnapshot writes an unencrypted etcd snapshot to a file. It replaces only a snapshot of a cluster with the same CA.
func SaveSnapshot(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host, file string) (s etcd.Snapshot, err error) {
	err = outfile.Write(file, 0o600, func(old io.Reader) error {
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
		if c, err := etcd.FileContents(file); err != nil || !ownership.SameCA(ownership.Hashes(c.CA), ownership.Hashes(ca)) {
			return errors.New("is the snapshot of a cluster with another CA")
		}
		return nil
	}, func(w io.Writer) (err error) {
		s, err = etcd.TakeSnapshot(ctx, inv, hosts, w)
		return err
	})
	return s, err
}

package backup

import (
	"archive/tar"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"filippo.io/age"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/encryption"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// Backup is a backup that was read and verified.
type Backup struct {
	Info
	Decisions *plan.Decisions
	// Files has the content of each file by its path on a host: the files in PKI and, if Secrets are encrypted,
	// encryption.File. The map also has kube.DecisionsFile and "/backup.json", from which Decisions and Info come.
	Files map[string][]byte
	// Snapshot decrypts the file again for each reader: no plaintext is written to the
	// workstation's disk.
	Snapshot action.Content

	file string         // the path of the encrypted backup
	keys []age.Identity // the keys that Open got
}

// Open reads a whole backup and verifies it. Open keeps the small files in memory. The etcd snapshot may be large, so Open
// only checks its digest in a second pass over the file.
func Open(file string, keys ...age.Identity) (*Backup, error) {
	snapshot, contents, err := openSnapshot(file, keys)
	if err != nil {
		return nil, err
	}
	if err := snapshot.Close(); err != nil {
		return nil, err
	}
	b := &Backup{Files: contents, file: file, keys: keys}
	if err := json.Unmarshal(contents["/"+infoName], &b.Info); err != nil {
		return nil, fmt.Errorf("not a backup of kubeinit: %s: %w", infoName, err)
	}
	if b.Format != format {
		return nil, fmt.Errorf("the backup has format %d; this kubeinit knows format %d", b.Format, format)
	}
	b.decryptSecrets(keys)
	for _, name := range controlPlaneFiles {
		if len(contents[name]) == 0 && name != encryption.File {
			return nil, fmt.Errorf("the backup has no %s", name)
		}
	}
	if b.Decisions, err = plan.DecodeDecisions(contents[kube.DecisionsFile]); err != nil {
		return nil, err
	}
	b.Snapshot, err = etcd.CheckSnapshot(func() (io.ReadCloser, error) {
		r, _, err := openSnapshot(file, keys)
		return r, err
	})
	return b, err
}

// Contents describes the cluster in the backup's snapshot. etcd.ReadContents needs random access, so Contents finds the
// offset of the snapshot in the archive, and decrypts the parts that are read.
func (b *Backup) Contents() (c etcd.Contents, err error) {
	f, err := os.Open(b.file)
	if err != nil {
		return c, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return c, err
	}
	plain, size, err := age.DecryptReaderAt(f, info.Size(), b.keys...)
	if err != nil {
		return c, err
	}
	r := io.NewSectionReader(plain, 0, size)
	for archive := tar.NewReader(r); ; {
		header, err := archive.Next()
		if err != nil {
			return c, err
		}
		if header.Name == snapshotName {
			// Next has read just the tar header, so r is at the first byte of the snapshot.
			offset, _ := r.Seek(0, io.SeekCurrent) // a SectionReader knows its offset
			return etcd.ReadContents(io.NewSectionReader(plain, offset, header.Size))
		}
	}
}

// openSnapshot opens a backup. It returns a reader of the snapshot, which the caller must close, and the contents of the
// files before the snapshot, as readFiles does.
func openSnapshot(file string, keys []age.Identity) (_ io.ReadCloser, contents map[string][]byte, err error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, nil, err
	}
	snapshot, contents, err := readFiles(f, keys)
	if err != nil {
		return nil, nil, errors.Join(err, f.Close())
	}
	return struct {
		io.Reader
		io.Closer
	}{snapshot, f}, contents, nil
}

// readFiles decrypts a backup up to the start of the snapshot. contents has backup.json and the controlPlaneFiles, by their
// names with a leading slash. Unknown files are skipped.
func readFiles(r io.Reader, keys []age.Identity) (snapshot io.Reader, contents map[string][]byte, err error) {
	plain, err := age.Decrypt(r, keys...)
	if err != nil {
		return nil, nil, err
	}
	archive := tar.NewReader(plain)
	contents = map[string][]byte{}
	for {
		header, err := archive.Next()
		if err != nil {
			return nil, nil, fmt.Errorf("damaged, or not a backup of kubeinit: no %s: %w", snapshotName, err)
		}
		switch name := "/" + header.Name; {
		case header.Name == snapshotName:
			return archive, contents, nil
		case header.Name == infoName || slices.Contains(controlPlaneFiles, name):
			if contents[name], err = io.ReadAll(io.LimitReader(archive, plan.MaxSize)); err != nil {
				return nil, nil, fmt.Errorf("damaged: %s: %w", header.Name, err)
			}
		}
	}
}

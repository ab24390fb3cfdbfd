package results

import (
	"errors"
	"io"
	"io/fs"
	"path/filepath"

	"github.com/planetmesh/planetmesh/testbed/plugin/hostview"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// ProjectInfoFile is the file with the Project in JSON, in a directory and in its archive.
// The snapshot itself is the file manifest.ProjectFile.
const ProjectInfoFile = "project.json"

// Project describes the snapshot of a project, and the surroundings in which the pods ran it.
type Project struct {
	Digest    string `json:"digest"`
	Directory string `json:"directory,omitempty"` // with a base image, the directory and the record are empty
	hostview.Record
	// LeftOut counts the files and directories that an archive lacks of the snapshot. Needed has those that the experiment names.
	LeftOut int      `json:"leftOut,omitempty"`
	Needed  []string `json:"needed,omitempty"`
}

// Project returns the project of the directory's runs.
func (d *Directory) Project() (p Project, err error) {
	err = d.readJSON(ProjectInfoFile, &p)
	return p, err
}

// SnapshotPath returns the path of the snapshot.
func (d *Directory) SnapshotPath() string { return filepath.Join(d.Path, manifest.ProjectFile) }

// WriteSnapshot replaces the snapshot. It is meant for a directory that has no runs that count yet.
func (d *Directory) WriteSnapshot(write func(io.Writer) error) error {
	return d.replace(manifest.ProjectFile, write)
}

// SetProject writes ProjectInfoFile. If the digest of the snapshot has changed, SetProject deletes the rejected runs.
func (d *Directory) SetProject(p Project) error {
	if old, _ := d.Project(); old.Digest != p.Digest { // a new directory has no such file, and so an empty digest
		if err := d.dropRejected(); err != nil {
			return err
		}
	}
	return d.writeJSON(ProjectInfoFile, p)
}

// hostFilesFile is not in the archive, because it names all files of the user's working directory.
const hostFilesFile = "host-files.json"

// HostFiles returns the digests of the working directory from before the first run that counts, for pods with
// manifest.HostImage. If the directory has none yet, HostFiles stores and returns the result of current.
func (d *Directory) HostFiles(current func() hostview.Digests) (digests hostview.Digests, _ error) {
	if len(d.Records) > 0 {
		if err := d.readJSON(hostFilesFile, &digests); !errors.Is(err, fs.ErrNotExist) {
			return digests, err
		}
	}
	digests = current()
	return digests, d.writeJSON(hostFilesFile, digests)
}

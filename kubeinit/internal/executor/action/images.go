package action

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// Images imports container images into containerd for the kubelet. The archive is streamed, and is not stored on the
// host. The action also pins the images, which keeps the kubelet's garbage collection from deleting them.
type Images struct {
	// Name identifies the archive in plans.
	Name   string
	SHA256 string // of the archive, in hexadecimal, lower case
	Size   int64
	// Open opens the archive. It is called only if an image is missing, and then twice: first to verify the digest, and
	// then to send the archive.
	Open func() (io.ReadCloser, error)
	// Refs are the names of the images, as ctr images ls prints them.
	Refs []string
}

// ctr begins every command. The kubelet's images are in containerd's namespace k8s.io.
var ctr = []string{"ctr", "-n", "k8s.io", "images"}

// String names the archive.
func (i Images) String() string { return "images of " + i.Name }

// pinnedKey and pinned are the label that protects an image from the kubelet's garbage collection. A site without
// internet access could not pull the image again (containerd, pkg/cri/labels; 1.6.20 ignores the label).
const pinnedKey, pinned = "io.cri-containerd.pinned", "pinned"

// missing returns the Refs that containerd does not list with the given filters. If ctr fails, as it does before
// containerd runs, all Refs count as missing.
func (i Images) missing(ctx context.Context, h host.Host, filters ...string) ([]string, error) {
	out, err := h.Run(ctx, host.Command{Args: slices.Concat(ctr, []string{"ls", "-q"}, filters), Limit: 8 << 20})
	if _, ran := errors.AsType[*host.ExitError](err); ran {
		return i.Refs, nil
	}
	if err != nil {
		return nil, err
	}
	have := strings.Fields(out.Stdout)
	return slices.DeleteFunc(slices.Clone(i.Refs), func(ref string) bool { return slices.Contains(have, ref) }), nil
}

// Observe finds the images that are missing or not pinned.
func (i Images) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	// unpinned also has the images that containerd lacks altogether. The second query tells the two cases apart.
	unpinned, err := i.missing(ctx, h, `labels."`+pinnedKey+`"==`+pinned)
	if err != nil || len(unpinned) == 0 {
		return nil, err
	}
	missing, err := i.missing(ctx, h)
	var changes []phase.Change
	for _, ref := range unpinned {
		to := pinned
		if slices.Contains(missing, ref) {
			to = "imported"
		}
		changes = append(changes, phase.Change{What: "image " + ref, To: to})
	}
	return changes, err
}

// Apply imports the archive if an image is missing, and pins the images.
func (i Images) Apply(ctx context.Context, h host.Host, log func(string)) error {
	missing, err := i.missing(ctx, h)
	if err != nil {
		return err
	}
	if len(missing) > 0 {
		if err := i.load(ctx, h, log, missing); err != nil {
			return err
		}
	}
	for _, ref := range i.Refs {
		if err := run(ctx, h, nil, append(slices.Clip(ctr), "label", ref, pinnedKey+"="+pinned)...); err != nil {
			return err
		}
	}
	return nil
}

// load verifies the archive and streams it to containerd. A rollback removes only the images in missing.
func (i Images) load(ctx context.Context, h host.Host, log func(string), missing []string) error {
	if err := checkContent(i.Name, i.SHA256, i.Size, i.Open); err != nil {
		return err
	}
	// The rollback tolerates that an image, or containerd, was removed in the meantime.
	err := keep(ctx, journal.Before{
		Type: journal.TypeCommand, Name: i.String(), Commands: [][]string{append(append(slices.Clip(ctr), "rm"), missing...)}, Tolerant: true,
	})
	if err != nil {
		return err
	}
	r, err := i.Open()
	if err != nil {
		return fmt.Errorf("open %s: %w", i.Name, err)
	}
	defer r.Close()
	_, err = h.Run(ctx, host.Command{Args: append(slices.Clip(ctr), "import", "-"), Stdin: r, Output: log})
	return err
}

// Verify inspects the host again.
func (i Images) Verify(ctx context.Context, h host.Host) error { return Verify(ctx, h, i) }

// Undo removes the images that Apply imported.
func (i Images) Undo(ctx context.Context, _ host.Host) error { return undo(ctx) }

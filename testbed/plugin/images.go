package plugin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/testbed/pattern"
	"github.com/planetmesh/planetmesh/testbed/plugin/image"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/plugin/runner"
)

// isFullName reports whether a name has a registry and a tag. The kubelet would complete any other name, and then not
// find the image that was loaded under it.
var isFullName = pattern.Matcher(`^(localhost|[-a-z0-9]+[.:][-a-z0-9.:]+)(/[a-z0-9][-a-z0-9._]*)+:\w[-\w.]*$`)

func newImage() *cobra.Command {
	var tag, out string
	cmd := &cobra.Command{
		Use:   "image PROGRAM|DIRECTORY|TAR --tag NAME --out FILE",
		Short: "Write a static program or a directory as an image that a node or a registry can load",
		Long: `Write the image that spec.images would make of a path, as a tar archive for ctr images import, kind load image-archive,
docker load and skopeo. This needs no cluster.`,
		Example: "  kubectl planet image ./planet-agent --tag localhost/planet-agent:1 --out planet-agent.tar",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !isFullName(tag) || out == "" {
				return cli.Usage(errors.New("want --tag HOST/NAME:TAG, such as localhost/planet-agent:1, and --out FILE"))
			}
			var set image.Set
			defer set.Close()
			if err := set.Load("", args[0]); err != nil {
				return err
			}
			if err := outfile.Write(out, 0o644, outfile.Never, func(w io.Writer) error { return set.Images[0].Write(w, tag) }); err != nil {
				return err
			}
			_, err := fmt.Fprintf(cmd.OutOrStdout(), "%s: %s@%s\n", out, tag, set.Images[0].Digest())
			return err
		},
	}
	cmd.Flags().StringVar(&tag, "tag", "", "the full `NAME` of the image")
	cmd.Flags().StringVarP(&out, "out", "o", "", "the `FILE` to create")
	return cmd
}

// localImages holds the images that one command makes from local files, so that the user needs no registry.
// Each entry of spec.images gives one image. If the project has a base image, a further image carries the snapshot to
// the pods. A command calls load to read the files, run to give the images to the back end, and store to archive them.
type localImages struct {
	paths   map[string]string // the values of --image, by the name of the image
	archive bool              // --archive-images
	set     image.Set
}

func (l *localImages) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringToStringVar(&l.paths, "image", nil, "take an image of spec.images from another path: `NAME=PATH`")
	cmd.Flags().BoolVar(&l.archive, "archive-images", false, "put the images of spec.images into the archive")
}

// load reads the images of spec.images into l.set, and notes their default commands in the experiment. An image comes
// from the path of --image, or else from the archive, or else from its path in the experiment file.
// load never follows a path that an archive names.
func (l *localImages) load(file string, e *manifest.Experiment, replay bool) error {
	for name := range l.paths {
		if e.Images[name] == nil {
			return cli.Usage(fmt.Errorf("--image: spec.images has no image %q", name))
		}
	}
	// An archive always has the project, so the flag is accepted for an experiment that may have one in place of images.
	if l.archive && len(e.Images) == 0 && !e.HasProject {
		return cli.Usage(errors.New("--archive-images: the experiment has no spec.images"))
	}
	for _, name := range slices.Sorted(maps.Keys(e.Images)) {
		var err error
		local := e.Images[name]
		stored := results.FileOf(file, results.ImageFile(name)) // "" unless the file belongs to an unpacked archive
		if replay && l.paths[name] == "" {
			err = results.ReadImage(file, name, func(r io.Reader) error { return l.set.Read(name, r) })
		} else {
			err = l.set.Load(name, cmp.Or(l.paths[name], stored, local.Path))
		}
		fromArchive := l.paths[name] == "" && (replay || stored != "")
		if fromArchive && errors.Is(err, fs.ErrNotExist) {
			return cli.Hint(fmt.Errorf("%s: the archive does not include the image %s, which its author made from %q", file, name, filepath.Base(local.Path)),
				"add --image "+name+"=PATH, or ask the author to run the experiment's command again with --archive-images")
		} else if err != nil {
			return fmt.Errorf("%s: spec.images.%s: %w", file, name, err)
		}
		config := l.set.Images[len(l.set.Images)-1].Config // the image that has just been added
		local.Entrypoint, local.Cmd = config.Entrypoint, config.Cmd
	}
	return nil
}

// run loads the images into the back end, calls use, and removes the images.
func (l *localImages) run(ctx context.Context, r *runner.Runner, use func() error) (err error) {
	if len(l.set.Images) == 0 {
		return use()
	}
	id := r.Directory.State.ID
	if _, err := r.Backend.RemoveImages(ctx, id); err != nil { // a killed command may have left its images
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Minute)
		defer cancel()
		_, removeErr := r.Backend.RemoveImages(ctx, id)
		err = errors.Join(err, cli.Hint(removeErr, kubectl.PluginName()+" clean "+r.Directory.Path))
	}()
	references, err := r.Backend.LoadImages(ctx, id, &l.set)
	if err != nil {
		return err
	}
	for name, reference := range references {
		if local := r.Experiment.Images[name]; local != nil {
			local.Reference = reference
		} else { // the image of the project
			r.Experiment.Project.Reference = reference
		}
	}
	return use()
}

// store writes the images into the directory if --archive-images asks for that, and returns the names of the files.
func (l *localImages) store(e *manifest.Experiment, d *results.Directory) (names []string, _ error) {
	if !l.archive {
		return nil, nil
	}
	for _, i := range l.set.Images {
		if e.Images[i.Name] == nil { // the image of the project
			continue
		}
		if err := d.WriteImage(i.Name, i.Digest(), func(w io.Writer) error { return i.Write(w, "") }); err != nil {
			return nil, err
		}
		names = append(names, results.ImageFile(i.Name))
	}
	return names, nil
}

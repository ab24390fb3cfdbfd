package plugin

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/testbed/plugin/image"
	"github.com/planetmesh/planetmesh/testbed/registry"
)

// imageCluster adds the pod that holds the images to a fakeCluster.
type imageCluster struct {
	*fakeCluster
	store   registry.Store
	address string
	running bool
}

func (c *imageCluster) Run(ctx context.Context, stdin io.Reader, out io.Writer, args ...string) (string, error) {
	command := strings.Join(args, " ")
	switch has := func(text string) bool { return strings.Contains(command, text) }; {
	case has("receive-image"):
		n, err := c.store.Receive(stdin)
		fmt.Fprintln(out, n)
		return "", err
	case has(" delete ") && has(image.Label):
		c.running = false
		return "", nil
	case has("%2Fimages"):
		return "", json.NewEncoder(out).Encode(fields{"items": []fields{{"status": fields{"podIP": c.address, "conditions": []fields{{"type": "Ready", "status": "True"}}}}}})
	case has(" create "):
		text, err := io.ReadAll(stdin)
		if stdin = strings.NewReader(string(text)); err != nil || strings.Contains(string(text), "serve-images") {
			c.running = true
			return "", err
		}
	}
	return c.fakeCluster.Run(ctx, stdin, out, args...)
}

func TestLocalImagesAreUploadedArchivedAndReplayed(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		// The header of an ELF file for amd64 without segments.
		const program = "\x7fELF\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\x3e\x00\x01"
		build := func(version string) {
			must(t, os.WriteFile("server", []byte(program+strings.Repeat("\x00", 43)+version), 0o755))
		}
		build("1")
		must(t, os.WriteFile("test.yaml", []byte(strings.NewReplacer(`"example.org/app:latest"`, "app, args: [-v]", "  runs: 2", "  images: {app: server, idle: server}").Replace(experiment)), 0o644))
		c := &imageCluster{fakeCluster: newCluster(), store: registry.Store(t.TempDir()), address: "192.0.2.1"}
		exit := func(code int, command string, texts ...string) {
			t.Helper()
			if mustExit(t.Context(), t, c, code, command, texts...); c.running {
				t.Errorf("%s left the pod with the images", command)
			}
		}
		exit(2, "run test.yaml --image other=server", `no image "other"`)
		exit(0, "run test.yaml", "uploading the image app", "no container uses spec.images.idle")
		mustHave(t, "test-results/runs/001-001/manifests.json", `"127.0.0.1:17948/c0000201/app@sha256:`)
		mustHave(t, "test-results/runs/001-001/manifests.json", `"/server",`)

		const replay = "run test-results/test.tar.gz --runs 2"
		exit(1, replay, "does not include the image app", "--archive-images")
		exit(0, replay+" --image app=server,idle=server --out by-path")
		build("2")
		exit(1, "run test.yaml --archive-images", "run 001-001 had the image app with the digest")
		build("1")
		exit(0, "run test.yaml --archive-images")
		must(t, os.Remove("server"))
		exit(1, "run test.yaml", "spec.images.app", "no such file")
		c.address = "192.0.2.2"
		exit(0, replay)
		mustHave(t, "test-replay/runs/001-001/manifests.json", `"127.0.0.1:17948/c0000202/app@sha256:`)
		c.running = true
		exit(0, "clean test-replay")
	})
}

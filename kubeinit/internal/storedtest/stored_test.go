package storedtest

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/kubeinit/internal/config/bundle"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
	"github.com/planetmesh/planetmesh/kubeinit/internal/output/report"
)

// forReleases runs a subtest for each release from first on. dir has the files that the release has stored.
func forReleases(t *testing.T, first string, test func(t *testing.T, release, dir string)) {
	t.Helper()
	tested := false
	for _, file := range must(filepath.Glob("testdata/*.zip"))(t) {
		release := strings.TrimSuffix(filepath.Base(file), ".zip")
		if !atLeast(t, release, first) {
			continue
		}
		tested = true
		t.Run(release, func(t *testing.T) {
			archive := must(zip.OpenReader(file))(t)
			defer archive.Close()
			dir := t.TempDir()
			check(t, os.CopyFS(dir, archive))
			test(t, release, dir)
		})
	}
	if !tested {
		t.Fatalf("no release since %s is recorded", first)
	}
}

func atLeast(t *testing.T, release, first string) bool {
	t.Helper()
	a, isRelease := semver.Parse(release)
	b, isFirst := semver.Parse(first)
	if !isRelease || !isFirst {
		t.Fatalf("%q or %q is no version", release, first)
	}
	return a.Compare(b) >= 0
}

// wantWhole fails unless opened, encoded as JSON, has every value of the stored JSON. It may have further fields.
func wantWhole[T any](t *testing.T, stored []byte, opened T) {
	t.Helper()
	var was, is any
	check(t, json.Unmarshal(stored, &was))
	check(t, json.Unmarshal(must(json.Marshal(opened))(t), &is))
	for _, loss := range losses("", was, is) {
		t.Error(loss)
	}
}

// losses compares two decoded JSON values. An empty stored value counts as absent.
func losses(path string, was, is any) (found []string) {
	switch was := was.(type) {
	case nil:
	case map[string]any:
		fields, _ := is.(map[string]any)
		for key, value := range was {
			found = append(found, losses(path+"."+key, value, fields[key])...)
		}
	case []any:
		items, _ := is.([]any)
		if len(items) != len(was) {
			return []string{fmt.Sprintf("%s has %d items, but had %d", path, len(items), len(was))}
		}
		for i := range was {
			found = append(found, losses(fmt.Sprintf("%s[%d]", path, i), was[i], items[i])...)
		}
	default:
		isOmitted := is == nil && reflect.ValueOf(was).IsZero()
		if was != is && !isOmitted {
			return []string{fmt.Sprintf("%s is %v, but was %v", path, is, was)}
		}
	}
	return found
}

func TestStoredInventoriesKeepTheirMeaning(t *testing.T) {
	forReleases(t, "0.1.0", func(t *testing.T, _, dir string) {
		for _, name := range []string{"reference", "full", "example"} {
			t.Run(name, func(t *testing.T) {
				wantWhole(t, read(t, dir, "inventories", name+".json"), parse(t, dir, "inventories", name+".yaml"))
			})
		}
	})
}

func TestStoredPlansOpen(t *testing.T) {
	forReleases(t, "0.1.0", func(t *testing.T, _, dir string) {
		stored := read(t, dir, "plan.json")
		wantWhole(t, stored, must(plan.DecodeFile(stored))(t))
	})
}

func TestStoredReportsOpen(t *testing.T) {
	forReleases(t, "0.1.0", func(t *testing.T, _, dir string) {
		stored := read(t, dir, "report.json")
		wantWhole(t, stored, must(report.Decode(stored))(t))
	})
}

func TestStoredBundlesOpen(t *testing.T) {
	forReleases(t, "0.1.0", func(t *testing.T, _, dir string) {
		stored := read(t, dir, "cluster.bundle")
		b := must(bundle.New(bytes.NewReader(stored), int64(len(stored))))(t)
		opened := map[string]string{}
		for _, f := range b.Files {
			content := must(b.Content(f))(t)
			opened[f.Path] = string(must(io.ReadAll(content))(t))
			check(t, content.Close())
		}
		// The archive is also read without kubeinit, so that a file which kubeinit skips is found.
		files := untar(t, bytes.NewReader(stored))
		wantWhole(t, []byte(files["bundle.json"]), b.Manifest)
		delete(files, "bundle.json")
		delete(files, "SHA256SUMS")
		if diff := cmp.Diff(files, opened); diff != "" {
			t.Errorf("-stored +opened:\n%s", diff)
		}
	})
}

// untar returns the contents of an archive by name.
func untar(t *testing.T, r io.Reader) map[string]string {
	t.Helper()
	files := map[string]string{}
	for archive := tar.NewReader(r); ; {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return files
		}
		check(t, err)
		files[header.Name] = string(must(io.ReadAll(archive))(t))
	}
}

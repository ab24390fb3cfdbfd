package containerd

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/semver"
)

// The tables of the CRI plug-in. Schema 2 has only criTable. Schema 3 moves most settings to the other two tables.
// containerd ignores the tables of the schema that the file does not declare. containerd 2 can read a file of schema 2,
// because it migrates the file (configMigration in containerd 2.3.7, plugins/cri).
const (
	criTable     = "io.containerd.grpc.v1.cri"
	runtimeTable = "io.containerd.cri.v1.runtime"
	imagesTable  = "io.containerd.cri.v1.images"
)

// serverKeys are in criTable in both schemas (containerd 2.3.7, plugins/cri/cri.go).
var serverKeys = []string{
	"disable_tcp_service", "enable_tls_streaming", "stream_idle_timeout",
	"stream_server_address", "stream_server_port", "x509_key_pair_streaming",
}

// chooseSchema returns the schema, 2 or 3, in which containerd v reads every setting of extra. It prefers the native
// schema of v. An operator with hosts of both versions can repeat each setting in the tables of both schemas.
//
// A schema fits if extra has no setting that appears only in the tables of the other schema, because containerd would
// ignore that setting. If no schema that v reads fits, the error names the settings.
// fixed, unless it is 0, is the schema of the settings that the host has already, and is then the only choice.
func chooseSchema(v semver.Version, fixed int, extra table) (int, error) {
	plugins, _ := extra["plugins"].(table)
	cri, _ := plugins[criTable].(table)
	// The serverKeys work in both schemas, so they must not influence the choice.
	cri = maps.Clone(cri)
	maps.DeleteFunc(cri, func(key string, _ any) bool { return slices.Contains(serverKeys, key) })
	runtime, _ := plugins[runtimeTable].(table)
	images, _ := plugins[imagesTable].(table)
	inSchema2 := settings(cri)
	inSchema3 := slices.Concat(settings(runtime), settings(images))
	onlyInSchema2 := missingFrom(inSchema3, inSchema2)
	onlyInSchema3 := missingFrom(inSchema2, inSchema3)
	ignored := onlyInSchema3
	if fixed >= 3 {
		ignored = onlyInSchema2
	}
	switch {
	case fixed >= 3 && schemaOf(v) == 2:
		return 0, fmt.Errorf("%s has version = %d, which containerd %s does not read; convert the file to version 2", File, fixed, v)
	case fixed != 0 && len(ignored) > 0:
		return 0, fmt.Errorf("extraToml: containerd would ignore %s, because %s has version = %d; use the tables of that version too",
			strings.Join(ignored, ", "), File, fixed)
	case fixed != 0:
		return fixed, nil
	case schemaOf(v) == 3 && len(onlyInSchema2) == 0:
		return 3, nil
	case len(onlyInSchema3) == 0:
		return 2, nil
	case schemaOf(v) == 3:
		return 0, fmt.Errorf("extraToml: containerd %s would ignore %s, because other settings have the tables of containerd 2; "+
			"move the settings of [plugins.%q] to %q or %q", v, strings.Join(onlyInSchema2, ", "), criTable, runtimeTable, imagesTable)
	}
	return 0, fmt.Errorf("extraToml: containerd %s would ignore %s in the tables of containerd 2; use [plugins.%q], which all versions read",
		v, strings.Join(onlyInSchema3, ", "), criTable)
}

// settings returns the keys of the values in a table and in the tables below it. The keys have no paths, because schema 3 has
// moved some keys to other tables.
func settings(t table) []string {
	var keys []string
	for _, key := range slices.Sorted(maps.Keys(t)) {
		if inner, isTable := t[key].(table); isTable {
			keys = append(keys, settings(inner)...)
		} else {
			keys = append(keys, key)
		}
	}
	return keys
}

// missingFrom returns the wanted keys that are not in has. Repetitions count: a key that is wanted twice must be in has twice.
func missingFrom(has, wanted []string) []string {
	has = slices.Clone(has)
	var missing []string
	for _, key := range wanted {
		if i := slices.Index(has, key); i >= 0 {
			has = slices.Delete(has, i, i+1)
		} else {
			missing = append(missing, key)
		}
	}
	return missing
}

// Package version says which build of Planetmesh is running.
//
// The version number is the constant [Number], so it depends neither on git tags nor on how the program was built.
// make build adds commit and date with -ldflags -X; other builds take them from the Go linker's build information.
// releases.txt in this directory lists the commit of every release.
package version

import (
	"cmp"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
)

// module is the path under which this module appears in build information.
const module = "github.com/planetmesh/planetmesh"

// Number is the version of this source tree. It ends in -dev between releases.
const Number = "0.7.0-dev"

// Set at link time, see the Makefile; empty means the default.
var (
	linkedVersion string // replaces Number, for packagers
	linkedCommit  string // full hash, with "-dirty" appended if the tree had changes
	linkedDate    string // of the commit, RFC 3339
)

// Build describes one build.
type Build struct {
	Version string // Number, unless the build replaced it
	Commit  string // revision, with "-dirty" appended if the tree had changes; "" if unknown
	Date    string // of the commit, RFC 3339; "" if unknown
}

// Current describes the running program. It never fails; what is not known stays empty.
// It is safe for concurrent use.
func Current() Build {
	linked := Build{Version: cmp.Or(linkedVersion, Number), Commit: linkedCommit, Date: linkedDate}
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return linked
	}
	return linked.or(fromInfo(info))
}

// String is Current in one line without a line feed, for --version:
//
//	1.2.3 (commit 0123456789ab, 2026-05-01T10:00:00Z, go1.26.0 linux/amd64)
func String() string {
	return Current().line(runtime.Version(), runtime.GOOS+"/"+runtime.GOARCH)
}

// line formats the build as String does. It shortens the commit hash to 12 digits, and leaves out what is unknown.
func (b Build) line(goVersion, platform string) string {
	commit := b.Commit
	if hash, suffix, _ := strings.Cut(commit, "-"); len(hash) > 12 {
		commit = hash[:12]
		if suffix != "" {
			commit += "-" + suffix
		}
	}
	about := []string{goVersion + " " + platform}
	if b.Date != "" {
		about = slices.Insert(about, 0, b.Date)
	}
	if commit != "" {
		about = slices.Insert(about, 0, "commit "+commit)
	}
	return b.Version + " (" + strings.Join(about, ", ") + ")"
}

// or fills in commit and date from other where b has none.
func (b Build) or(other Build) Build {
	return Build{
		Version: b.Version,
		Commit:  cmp.Or(b.Commit, other.Commit),
		Date:    cmp.Or(b.Date, other.Date),
	}
}

// fromInfo takes the commit and the date of this module from the build information. The revision and date in that
// information describe the working tree of the main module. If another program embeds this module, they belong to the
// other program, and only the version of the dependency can reveal our commit.
func fromInfo(info *debug.BuildInfo) Build {
	if info.Main.Path != module {
		return Build{Commit: commitOf(dependencyVersion(info.Deps))}
	}
	b := Build{Commit: commitOf(info.Main.Version)}
	modified := false
	for _, s := range info.Settings {
		switch s.Key {
		case "vcs.revision":
			b.Commit = s.Value
		case "vcs.time":
			b.Date = s.Value
		case "vcs.modified":
			modified = s.Value == "true"
		}
	}
	if modified && b.Commit != "" {
		b.Commit += "-dirty"
	}
	return b
}

// dependencyVersion returns the version of this module among deps, after any replace directive, or "".
func dependencyVersion(deps []*debug.Module) string {
	for _, d := range deps {
		if d.Path != module {
			continue
		}
		if d.Replace != nil {
			d = d.Replace
		}
		return d.Version
	}
	return ""
}

// commitOf returns the commit at the end of a pseudo-version (v0.0.0-20260501100000-0123456789ab), which is all that a
// downloaded module says about its origin. For other versions it returns "".
func commitOf(moduleVersion string) string {
	if parts := strings.Split(moduleVersion, "-"); len(parts) >= 3 && len(parts[len(parts)-1]) == 12 {
		return parts[len(parts)-1]
	}
	return ""
}

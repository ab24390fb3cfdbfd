// Package semver reads and compares the version numbers of Kubernetes, containerd, Linux and other programs.
package semver

import (
	"cmp"
	"fmt"
	"regexp"
	"strconv"
)

// Version is the version of a program.
type Version struct {
	Major, Minor, Patch int
	Pre                 string // the pre-release, such as "rc.1"; empty for a release
}

var form = regexp.MustCompile(`^v?([0-9]+)\.([0-9]+)(?:\.([0-9]+))?(?:-([0-9A-Za-z.-]+))?`)

// Parse reads the version at the start of text, and reports whether there is a version. Parse accepts more than
// Semantic Versioning does: "v1.37.2", "1.37", "1.6.20~ds1" and "4.9rc1". A missing patch is 0.
func Parse(text string) (Version, bool) {
	match := form.FindStringSubmatch(text)
	if match == nil {
		return Version{}, false
	}
	var numbers [3]int
	for i := range numbers {
		number, err := strconv.Atoi(cmp.Or(match[i+1], "0"))
		if err != nil {
			return Version{}, false
		}
		numbers[i] = number
	}
	return Version{Major: numbers[0], Minor: numbers[1], Patch: numbers[2], Pre: match[4]}, true
}

// Minor returns the 37 of "1.37.2", and 0 if text is no version.
func Minor(text string) int {
	v, _ := Parse(text)
	return v.Minor
}

// String returns the version as "1.37.2" or "1.38.0-rc.1".
func (v Version) String() string {
	text := fmt.Sprintf("%d.%d.%d", v.Major, v.Minor, v.Patch)
	if v.Pre != "" {
		text += "-" + v.Pre
	}
	return text
}

// Tag returns the version as Kubernetes writes it: "v1.37.2".
func (v Version) Tag() string { return "v" + v.String() }

// Compare orders versions by their three numbers, like [cmp.Compare]. The pre-release does not count.
func (v Version) Compare(other Version) int {
	return cmp.Or(v.CompareMinor(other), cmp.Compare(v.Patch, other.Patch))
}

// CompareMinor is [Version.Compare] without the patch.
func (v Version) CompareMinor(other Version) int {
	return cmp.Or(cmp.Compare(v.Major, other.Major), cmp.Compare(v.Minor, other.Minor))
}

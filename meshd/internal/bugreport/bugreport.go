// Package bugreport builds the archive of meshd bugreport. It collects only what is not meant to hold a secret, and
// then redacts what looks like one in every file, in case a secret was typed in the wrong place.
//
// On request, it also anonymises the archive: it replaces each name and address by a pseudonym, which is the same in all
// files. Names are those of meshes, sites, gateways, peers and the like. An ID is the identifier of a mesh or a gateway,
// in hex. IDs look like keys, but are public.
package bugreport

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
)

// Report is the content of an archive. A part that cannot be collected is listed in its file missing.txt.
type Report struct {
	files   []file
	missing []string // the lines of missing.txt
	secrets []string // known secrets, which are redacted in every file
	key     [32]byte // the random key for the pseudonyms of addresses; it is not written to the archive
}

type file struct{ name, text string }

// New returns an empty Report.
func New() *Report {
	r := new(Report)
	_, _ = rand.Read(r.key[:]) // never fails (crypto/rand)
	return r
}

// AddText adds a file. If err is not nil, it instead records that the file is missing, with err as the reason.
func (r *Report) AddText(name, text string, err error) {
	if err != nil {
		r.missing = append(r.missing, name+": "+strings.ReplaceAll(err.Error(), "\n", "; "))
		return
	}
	r.files = append(r.files, file{name, text})
}

// AddJSON is AddText for a value. The name must end in .json.
func (r *Report) AddJSON(name string, v any, err error) {
	var b bytes.Buffer
	if err == nil {
		err = textfmt.PrintJSON(&b, v)
	}
	r.AddText(name, b.String(), err)
}

var policyComment = regexp.MustCompile(`[ \t]*#.*`)

// AddPolicy adds an ACL without its comments. Lines keep their numbers.
func (r *Report) AddPolicy(text string, err error) {
	r.AddText("policy.txt", policyComment.ReplaceAllString(text, ""), err)
}

// AddListing adds the names, modes, sizes and times of the files in a directory. It opens none of them.
func (r *Report) AddListing(name, dir string) {
	entries, err := os.ReadDir(dir)
	var b strings.Builder
	for _, e := range entries {
		if info, err := e.Info(); err == nil {
			fmt.Fprintf(&b, "%v %9d %s %s\n", info.Mode(), info.Size(), info.ModTime().UTC().Format(time.RFC3339), e.Name())
		}
	}
	r.AddText(name, b.String(), err)
}

// FileNames returns the names of the files.
func (r *Report) FileNames() (names []string) {
	for _, f := range r.files {
		names = append(names, f.name)
	}
	return names
}

// Missing says which files could not be collected, and why.
func (r *Report) Missing() []string { return r.missing }

// Write writes the archive as .tar.gz. It redacts secrets in every file. With anonymise, it then also replaces names
// and addresses by pseudonyms.
func (r *Report) Write(w io.Writer, anonymise bool) error {
	files := slices.Clone(r.files)
	if len(r.missing) > 0 {
		files = append(files, file{"missing.txt", strings.Join(r.missing, "\n") + "\n"})
	}
	redact := newRedactor(r.secrets, findNames(files, idPattern).ids()).redact // the IDs are exempt from redaction
	rewrite := redact
	if anonymise {
		a := anonymiser{names: findNames(files, namePatterns...), key: r.key, hosts: make(map[string]string)}
		rewrite = func(text string) string { return a.anonymise(redact(text)) }
	}
	zipped := gzip.NewWriter(w)
	archive := tar.NewWriter(zipped)
	for _, f := range files {
		text := f.rewritten(rewrite)
		err := archive.WriteHeader(&tar.Header{Name: "meshd-bugreport/" + f.name, Mode: 0o600, Size: int64(len(text)), ModTime: time.Now()})
		if err == nil {
			_, err = io.WriteString(archive, text)
		}
		if err != nil {
			return err
		}
	}
	return errors.Join(archive.Close(), zipped.Close())
}

// jsonString matches a JSON string. If the string is the key of an object, the match includes the colon after the key.
var jsonString = regexp.MustCompile(`"(?:[^"\\]|\\.)*":?`)

// rewritten returns the text of the file after rewrite. In a JSON file it rewrites only the string values, so that the
// file stays valid.
func (f file) rewritten(rewrite func(string) string) string {
	if !strings.HasSuffix(f.name, ".json") {
		return rewrite(f.text)
	}
	return jsonString.ReplaceAllStringFunc(f.text, func(quoted string) string {
		var text string
		if json.Unmarshal([]byte(quoted), &text) != nil {
			return quoted // a key, which does not parse because of its colon
		}
		var b bytes.Buffer
		e := json.NewEncoder(&b)
		e.SetEscapeHTML(false)
		_ = e.Encode(rewrite(text)) // encoding a string into memory cannot fail
		return strings.TrimSuffix(b.String(), "\n")
	})
}

//go:build e2ekube

package e2etest

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/lab/generated"
)

// faultsPage is the variable that names the page whose table a successful run updates. The rows of faults that did not
// run stay.
const faultsPage = "KUBE_FAULTS"

// faultRow is what a run found out about one injection.
type faultRow struct {
	name, how        string
	ids, says, fixes []string
	after            string // the result of running the printed fixes
}

// faultTable has the rows of a run by the names of the injections.
type faultTable map[string]*faultRow

func (t faultTable) row(i injection) *faultRow {
	if t[i.name] == nil {
		t[i.name] = &faultRow{name: i.name, how: i.how}
	}
	return t[i.name]
}

// varying are the parts of messages that differ between runs.
var varying = []struct {
	form *regexp.Regexp
	to   string
}{
	{regexp.MustCompile(`SHA256:[A-Za-z0-9+/]+`), "SHA256:…"},
	{regexp.MustCompile(`\b([0-9a-f]{2}:){5}[0-9a-f]{2}\b`), "02:00:…"},
	{regexp.MustCompile(`\b[0-9a-f]{32}\b`), "3af0…"},
	{regexp.MustCompile(`kubeinit-[0-9a-f]{16}`), "kubeinit-…"},
	{regexp.MustCompile(`/[^ ]*/known_hosts`), "~/.ssh/known_hosts"},
}

func (r *faultRow) add(f preflight.Finding) {
	text, fix := f.Text, strings.ReplaceAll(f.Fix, "   #", " #")
	for _, c := range varying {
		text, fix = c.form.ReplaceAllString(text, c.to), c.form.ReplaceAllString(fix, c.to)
	}
	if f.Severity != preflight.SeverityError {
		text = "(" + string(f.Severity) + ") " + text
	}
	if id := "`" + f.ID.String() + "`"; !slices.Contains(r.ids, id) {
		r.ids = append(r.ids, id)
	}
	r.says = append(r.says, strings.ReplaceAll(text, "|", `\|`))
	if fix = "`" + strings.ReplaceAll(fix, "|", `\|`) + "`"; !slices.Contains(r.fixes, fix) {
		r.fixes = append(r.fixes, fix)
	}
}

func (r *faultRow) line() string {
	name, says := r.name, strings.Join(r.says, "<br>")
	if len(r.ids) > 0 {
		name += " (" + strings.Join(r.ids, ", ") + ")"
	} else {
		says = "nothing"
	}
	return fmt.Sprintf("| %s | %s | %s | %s | %s |\n", name, r.how, says, strings.Join(r.fixes, "<br>"), r.after)
}

// createFaultsPage writes a page with an empty table.
func createFaultsPage(page string) error {
	if err := os.MkdirAll(filepath.Dir(page), 0o755); err != nil {
		return err
	}
	const header = "# Faults injected by make e2e-kube\n\ndocs/dev/kubeinit-tests.md explains the table.\n\n"
	begin, end := generated.Marks("make e2e-kube")
	return os.WriteFile(page, []byte(header+begin+"\n"+end+"\n"), 0o644)
}

// write puts the table into the page that the environment names.
func (t faultTable) write(tb testing.TB, order []injection) {
	tb.Helper()
	page := os.Getenv(faultsPage)
	if page == "" || tb.Failed() {
		return
	}
	old, err := os.ReadFile(page)
	if errors.Is(err, os.ErrNotExist) {
		err = createFaultsPage(page)
	}
	if err != nil {
		tb.Fatal(err)
	}
	var b strings.Builder
	b.WriteString("| fault | injected | check names | fix | typed as printed |\n|---|---|---|---|---|\n")
	for _, i := range order {
		if r := t[i.name]; r != nil && i.how != "" {
			b.WriteString(r.line())
			continue
		}
		b.WriteString(regexp.MustCompile(`(?m)^\| ` + regexp.QuoteMeta(i.name) + ` [|(].*\n`).FindString(string(old)))
	}
	if err := generated.Write(page, "make e2e-kube", b.String()); err != nil {
		tb.Error(err)
	}
}

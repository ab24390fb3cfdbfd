package ui

import (
	"regexp"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// mask hides secrets in what is shown, because the output of kubeadm and the changes of a step can contain tokens and
// keys. Each method returns a copy of its argument with the secrets masked. A mask is for one goroutine at a time.
type mask struct {
	inKey map[string]bool // by step ID: the step's output is between the first and the last line of a private key
}

// masked stands for a secret.
const masked = "(secret)"

// patterns match the secrets of kubeadm in any text. In their order, they match bootstrap tokens (6 and 16 characters of
// base 36), certificate keys (64 hexadecimal digits after their option), private keys in PEM, and the credentials of a
// kubeconfig. The first group of a pattern stays visible, and the rest of the match is masked.
var patterns = []*regexp.Regexp{
	regexp.MustCompile(`()\b[a-z0-9]{6}\.[a-z0-9]{16}\b`),
	regexp.MustCompile(`(?i)(certificate-?key["']?[ :=]+["']?)[0-9a-f]{64}\b`),
	regexp.MustCompile(`(?s)(-----BEGIN [A-Z ]*PRIVATE KEY-----).*?(?:-----END [A-Z ]*PRIVATE KEY-----|$)`),
	regexp.MustCompile(`((?:client-key-data|token|password)["']?[:=] *["']?)[A-Za-z0-9+/=._-]{16,}`),
}

// keyBegin and keyEnd are the first and the last line of a private key.
var (
	keyBegin = regexp.MustCompile(`-----BEGIN [A-Z ]*PRIVATE KEY-----`)
	keyEnd   = regexp.MustCompile(`-----END [A-Z ]*PRIVATE KEY-----`)
)

func newMask() *mask { return &mask{inKey: map[string]bool{}} }

// text returns s with every match of patterns masked.
func (m *mask) text(s string) string {
	for _, p := range patterns {
		s = p.ReplaceAllString(s, "${1}"+masked)
	}
	return s
}

func (m *mask) changes(in []phase.Change) []phase.Change {
	var out []phase.Change
	for _, c := range in {
		c.What, c.From, c.To, c.Destroys = m.text(c.What), m.text(c.From), m.text(c.To), m.text(c.Destroys)
		out = append(out, c)
	}
	return out
}

// event returns e with its secrets masked. A step's output arrives as one event per line, so event remembers where a
// private key has begun, and masks the following lines entirely, up to and including the last line of the key.
func (m *mask) event(e phase.Event) phase.Event {
	continuesKey := m.inKey[e.Step] && e.Kind == phase.Line
	isPartOfKey := continuesKey || keyBegin.MatchString(e.Text)
	m.inKey[e.Step] = isPartOfKey && !keyEnd.MatchString(e.Text)
	if continuesKey {
		e.Text = masked
	}
	e.Text = m.text(e.Text)
	e.Changes = m.changes(e.Changes)
	return e
}

func (m *mask) plan(p phase.Plan) phase.Plan {
	steps := make([]phase.PlanStep, len(p.Steps))
	for i, s := range p.Steps {
		s.Action, s.Changes = m.text(s.Action), m.changes(s.Changes)
		steps[i] = s
	}
	return phase.Plan{Steps: steps}
}

// Masked returns a copy of r in which everything that looks like a secret of kubeadm is masked.
func Masked(r phase.Result) phase.Result { return newMask().result(r) }

func (m *mask) result(r phase.Result) phase.Result {
	steps := make([]phase.StepResult, len(r.Steps))
	for i, s := range r.Steps {
		s.Action, s.Reason, s.Changes = m.text(s.Action), m.text(s.Reason), m.changes(s.Changes)
		steps[i] = s
	}
	failures := make([]phase.Failure, len(r.Failures))
	for i, f := range r.Failures {
		f.Error, f.Command, f.Hint = m.text(f.Error), m.text(f.Command), m.text(f.Hint)
		f.Tail, f.NotUndone = m.lines(f.Tail), m.lines(f.NotUndone)
		failures[i] = f
	}
	r.Steps, r.Failures = steps, failures
	return r
}

// lines masks the lines as one text, so that it also finds a private key that spans several lines.
func (m *mask) lines(in []string) []string {
	if len(in) == 0 {
		return nil
	}
	return strings.Split(m.text(strings.Join(in, "\n")), "\n")
}

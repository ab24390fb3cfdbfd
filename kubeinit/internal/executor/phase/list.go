package phase

// List is a list of steps under construction.
type List []Step

// Add appends the step p/host/name and returns its ID.
func (l *List) Add(p Name, host, name string, a Action, needs ...string) string {
	s := Step{ID: string(p) + "/" + host + "/" + name, Phase: p, Host: host, Action: a, Needs: needs}
	*l = append(*l, s)
	return s.ID
}

// Last returns the step that was added last. It is valid until the next Add.
func (l List) Last() *Step { return &l[len(l)-1] }

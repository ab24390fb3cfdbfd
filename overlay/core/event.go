package core

import "context"

// Watch returns the events from now on. The channel is closed when ctx or the mesh ends. A reader that falls 256 events
// behind loses events.
func (m *Mesh) Watch(ctx context.Context) <-chan Event {
	return m.report.Watch(ctx)
}

// Audit adds an event of the embedding program to the audit log and to the log. name says what the event is about.
func (t *Trust) Audit(kind EventKind, name, text string) {
	t.m.report.Audit(kind, name, "", "%s", text)
}

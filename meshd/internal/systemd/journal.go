package systemd

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync"
)

// LogHandler returns newHandler(w). If w is connected to the journal, each line begins with the syslog priority of its
// level (sd-daemon(3)), so that journalctl -p selects it.
func LogHandler(w io.Writer, newHandler func(io.Writer) slog.Handler) slog.Handler {
	if f, ok := w.(*os.File); !ok || !isJournal(f) {
		return newHandler(w)
	}
	out := &journal{w: w}
	return journalHandler{newHandler(out), out}
}

// journal is a writer that puts a syslog priority before each line. Each call of Write must pass one whole line.
type journal struct {
	w io.Writer

	mu       sync.Mutex // guards priority while a record is written
	priority int
}

func (j *journal) Write(line []byte) (int, error) {
	_, err := fmt.Fprintf(j.w, "<%d>%s", j.priority, line)
	return len(line), err
}

// journalHandler wraps a handler that writes to out. It sets the priority of out before the handler writes a record.
type journalHandler struct {
	slog.Handler
	out *journal
}

func (h journalHandler) Handle(ctx context.Context, r slog.Record) error {
	const err, warning, info, debug = 3, 4, 6, 7 // syslog(3)
	h.out.mu.Lock()
	defer h.out.mu.Unlock()
	switch {
	case r.Level >= slog.LevelError:
		h.out.priority = err
	case r.Level >= slog.LevelWarn:
		h.out.priority = warning
	case r.Level >= slog.LevelInfo:
		h.out.priority = info
	default:
		h.out.priority = debug
	}
	return h.Handler.Handle(ctx, r)
}

func (h journalHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return journalHandler{h.Handler.WithAttrs(attrs), h.out}
}

func (h journalHandler) WithGroup(name string) slog.Handler {
	return journalHandler{h.Handler.WithGroup(name), h.out}
}

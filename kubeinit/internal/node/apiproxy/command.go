package apiproxy

import (
	"context"
	"errors"
	"io"
	"log/slog"
)

// Main implements the subcommands of "kubeinit agent apiproxy":
//
//	FILE            serves until ctx ends; see Run
//	learn FILE      updates the learned servers; see Learn
//	status SOCKET   prints the status as JSON
//
// Main logs to stderr without timestamps, because the systemd journal adds them.
func Main(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	switch {
	case len(args) == 1:
		return Run(ctx, args[0], logTo(stderr))
	case len(args) == 2 && args[0] == "learn":
		return Learn(ctx, args[1], logTo(stderr))
	case len(args) == 2 && args[0] == "status":
		s, err := ReadStatus(ctx, args[1])
		if err != nil {
			return err
		}
		_, err = stdout.Write(indented(s))
		return err
	}
	return errors.New("want the path of a configuration file, learn and this path, or status and the path of a socket")
}

func logTo(w io.Writer) *slog.Logger {
	return slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{ReplaceAttr: withoutTime}))
}

func withoutTime(groups []string, a slog.Attr) slog.Attr {
	if len(groups) == 0 && a.Key == slog.TimeKey {
		return slog.Attr{}
	}
	return a
}

//go:build !linux

package live

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
)

func peerUser(*net.UnixConn) (int, error) { return 0, errors.ErrUnsupported }

// ExecInTerminal fails.
func (Experiment) ExecInTerminal(context.Context, Request, *os.File, io.Writer) (Reply, error) {
	return Reply{}, errors.ErrUnsupported
}

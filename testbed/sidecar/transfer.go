package sidecar

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"time"

	"github.com/spf13/cobra"
)

func newSource() *cobra.Command {
	return &cobra.Command{
		Use:   "source",
		Short: fmt.Sprintf("In a pod: send zeros to every client on TCP port %d", Port),
		Args:  cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			listener, err := net.Listen("tcp", fmt.Sprint(":", Port))
			if err != nil {
				return err
			}
			context.AfterFunc(cmd.Context(), func() { _ = listener.Close() })
			fmt.Fprintln(cmd.OutOrStdout(), "listening on", listener.Addr())
			for zeros := make([]byte, 64<<10); ; {
				conn, err := listener.Accept()
				if cmd.Context().Err() != nil {
					return nil
				} else if err != nil {
					return err
				}
				go func() {
					defer conn.Close()
					for err == nil {
						_, err = conn.Write(zeros)
					}
				}()
			}
		},
	}
}

func newDownload() *cobra.Command {
	var duration, omit time.Duration
	cmd := &cobra.Command{
		Use:   "download HOST",
		Short: "In a pod: receive from a pod that runs source, and print the throughput in Mbit/s",
		Args:  cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			conn, err := new(net.Dialer).DialContext(cmd.Context(), "tcp", net.JoinHostPort(args[0], strconv.Itoa(Port)))
			if err != nil {
				return err
			}
			defer conn.Close()
			defer context.AfterFunc(cmd.Context(), func() { _ = conn.Close() })()
			// Each phase reads until its deadline. The bytes of the second phase replace those of the first in received.
			var received int64
			for _, phase := range []time.Duration{omit, duration} {
				_ = conn.SetDeadline(time.Now().Add(phase)) // the read reports a closed connection
				if received, err = io.Copy(io.Discard, conn); !errors.Is(err, os.ErrDeadlineExceeded) {
					return cmp.Or(err, io.ErrUnexpectedEOF)
				}
			}
			fmt.Fprintf(cmd.OutOrStdout(), "%.2f\n", float64(received)*8/1e6/duration.Seconds())
			return nil
		},
	}
	cmd.Flags().DurationVar(&duration, "for", 5*time.Second, "how long to measure")
	cmd.Flags().DurationVar(&omit, "omit", 2*time.Second, "how long to receive before that, for TCP slow start")
	return cmd
}

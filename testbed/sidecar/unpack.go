package sidecar

import (
	"math"
	"os"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/testbed/project"
)

func newUnpack() *cobra.Command {
	return &cobra.Command{
		Use:   "unpack SNAPSHOT DIRECTORY",
		Short: "In a pod: write the files of a project, for all users of the pod",
		Args:  cobra.ExactArgs(2),
		RunE: func(_ *cobra.Command, args []string) error {
			f, err := os.Open(args[0])
			if err != nil {
				return err
			}
			defer f.Close()
			_, err = project.Unpack(f, project.Target{Dir: args[1], MaxSize: math.MaxInt64, Shared: true}) // the runner has checked the size
			return err
		},
	}
}

package command

import (
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/meshd/internal/imported"
	"github.com/planetmesh/planetmesh/meshd/internal/vyos"
)

// importRouter is meshd vyos --import. It converts a router's configuration to a configuration of meshd.
func (v *vyosCommand) importRouter(cmd *cobra.Command) error {
	text, err := v.readRouter(cmd)
	if err != nil {
		return err
	}
	o := vyos.ImportOptions{Version: v.release, Router: v.router, Prefixes: v.prefixes, Now: time.Now(), File: v.importFile}
	if len(v.interfaces) > 0 {
		o.Interface = v.interfaces[0]
	}
	im, err := vyos.Import(text, o)
	notes := cmd.ErrOrStderr()
	printImportMessages(notes, "warning", v.importFile, im.Warnings)
	printIgnored(notes, v.importFile, &im.Result)
	switch {
	case errors.Is(err, vyos.ErrNoCommands):
		return cli.Hint(fmt.Errorf("%s: %w", v.importFile, err), "on the router: show configuration commands; or a copy of /config/config.boot, or the .ovpn file of another router")
	case err != nil:
		return cli.Hint(fmt.Errorf("%s: %w", v.importFile, err), "see the warnings; the relevant part of a router's configuration is \"interfaces openvpn\"")
	}
	if err := refuseOwnEnd(im.Config, interfaceAddresses()); err != nil {
		return fmt.Errorf("%s: %w", v.importFile, err)
	}
	fmt.Fprintf(notes, "note: the entry is the other end of this tunnel, on a new interface that no firewall rule names; "+
		"to replace an end, give its own file to meshd openvpn --import\n")
	return emitImported(cmd, v.output, &im.Result)
}

func (v *vyosCommand) readRouter(cmd *cobra.Command) (string, error) {
	text, err := readInput(cmd, v.importFile, imported.MaxSize)
	if _, large := errors.AsType[*plaintext.SizeError](err); large {
		return "", cli.Hint(fmt.Errorf("read the router's configuration: %w", err),
			"remove the unrelated sections: grep -vE '^set (firewall|nat|policy) ' FILE > SMALLER")
	}
	if err != nil {
		return "", fmt.Errorf("read the router's configuration: %w", err)
	}
	return string(text), nil
}

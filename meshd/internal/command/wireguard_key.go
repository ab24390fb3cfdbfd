package command

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

// listRetired is meshd wireguard --retired. When a peer's entry leaves the configuration, the daemon retires the key that
// it has generated for that peer. The key then gives no access, and can be restored for the time attach.KeepRetired.
func (w *wireguardCommand) listRetired(cmd *cobra.Command) error {
	keys, err := ctl.ListPeerKeys.Do(cmd.Context(), w.paths.client(), ctl.None{})
	if err != nil {
		return err
	}
	return printResult(cmd, keys, printRetired)
}

func printRetired(out io.Writer, keys ctl.PeerKeys, colour bool) {
	if len(keys.Retired) == 0 {
		fmt.Fprintln(out, "no retired keys")
		return
	}
	t := new(table)
	t.head("PEER", "RETIRED", "RESTORABLE UNTIL")
	for _, r := range keys.Retired {
		t.add(text(r.Name), text(r.Time.Local().Format(cli.TimeLayout)), text(r.Time.Add(attach.KeepRetired).Local().Format(cli.TimeLayout)))
	}
	t.print(out, colour)
	fmt.Fprintln(out, "\nto restore one, put its entry back, reload, and run: meshd wireguard --restore-key NAME")
}

// replaceKeys is meshd wireguard --new-key and --restore-key. It checks all names before it changes the first key.
func (w *wireguardCommand) replaceKeys(cmd *cobra.Command, names []string) error {
	ctx, client := cmd.Context(), w.paths.client()
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	keys, err := ctl.ListPeerKeys.Do(ctx, client, ctl.None{})
	if err != nil {
		return err
	}
	for _, name := range names {
		if err := keys.Check(name, w.restoreKey); err != nil {
			return err
		}
	}
	list := strings.Join(names, ", ")
	effect := "A device with the present key of %s loses access at once. It cannot be undone."
	report := "new key in effect: %s\nnext, for each device: meshd wireguard NAME --qr"
	if w.restoreKey {
		effect = "A device with the retired key of %s gets access again, even a lost one. The present key is deleted."
		report = "retired key in effect again: %s"
	}
	return change{
		effects: []string{fmt.Sprintf(effect, list)},
		act: func() error {
			for i, name := range names {
				if _, err := ctl.ReplacePeerKey.Do(ctx, client, ctl.PeerKeyRequest{Name: name, Restore: w.restoreKey}); err != nil {
					return fmt.Errorf("%s%s: %w", when(i > 0, "done for "+strings.Join(names[:i], ", ")+"; "), name, err)
				}
			}
			return nil
		},
		verify: acknowledged(fmt.Sprintf(report, list)),
	}.run(cmd)
}

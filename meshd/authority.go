package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	agefile "filippo.io/age"
	"filippo.io/age/armor"
	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/plaintext"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

// workFactor is the default of age: scrypt takes about a second and 256 MiB. Tests lower it.
var workFactor = 18

const shortestPassphrase = 12

func newAuthority() *cobra.Command {
	var p places
	export := consenting(&p, &cobra.Command{
		Use: "export FILE", Short: "Move the key of the authority into a file that a passphrase encrypts", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return explain(exportAuthority(cmd, p.client(), args[0]), &p)
		},
	})
	restore := &cobra.Command{
		Use: "import FILE", Short: "Put it back, on this gateway", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			key, err := unlockAuthority(cmd, args[0])
			if err != nil {
				return err
			}
			if _, err = ctl.KeepAuthority.Ask(cmd.Context(), p.client(), ctl.Text{Text: key.Reveal()}); err == nil {
				fmt.Fprintln(cmd.OutOrStdout(), "the key of the authority is here now")
			}
			return explain(err, &p)
		},
	}
	p.addRun(restore)
	draw := &cobra.Command{
		Use: "new FILE", Short: "Make the key of one of several equals, and print what init --authority takes", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			key := overlay.NewAuthorityKey()
			err := lockAuthority(cmd, args[0], key)
			if err == nil {
				fmt.Fprintln(cmd.OutOrStdout(), key.Public())
			}
			return err
		},
	}
	cmd := &cobra.Command{Use: "authority", Short: "Keep the key of the authority off-line"}
	cmd.AddCommand(export, restore, draw)
	return cmd
}

func exportAuthority(cmd *cobra.Command, client *ctl.Client, file string) error {
	fmt.Fprintf(cmd.OutOrStdout(), "The key of the authority moves into %s, and is deleted here.\nNew issuers and organisations need that file then; tickets and renewals do not.\n", file)
	if err := confirm(cmd); err != nil {
		return err
	}
	key, err := ctl.Authority.Ask(cmd.Context(), client, ctl.None{})
	if err != nil {
		return err
	}
	if err := lockAuthority(cmd, file, overlay.AuthorityKeyOf(key.Text)); err != nil {
		return err
	}
	if _, err = ctl.DropAuthority.Ask(cmd.Context(), client, key); err == nil {
		fmt.Fprintln(cmd.OutOrStdout(), "it has moved; backups of the state directory still have it")
	}
	return err
}

func lockAuthority(cmd *cobra.Command, file string, key overlay.AuthorityKey) error {
	passphrase, err := readSecret(cmd, "new passphrase")
	again := passphrase
	if err == nil && cli.IsTerminal(cmd.InOrStdin()) {
		again, err = readSecret(cmd, "once more")
	}
	if err != nil {
		return err
	}
	if len(passphrase) < shortestPassphrase || again != passphrase {
		return fmt.Errorf("want a passphrase of %d characters or more: on standard input, or typed twice", shortestPassphrase)
	}
	recipient, err := agefile.NewScryptRecipient(passphrase)
	if err != nil {
		return err
	}
	recipient.SetWorkFactor(workFactor)
	var b bytes.Buffer
	text := armor.NewWriter(&b)
	w, err := agefile.Encrypt(text, recipient)
	if err != nil {
		return err
	}
	_, err = io.WriteString(w, key.Reveal()+"\n")
	if err := errors.Join(err, w.Close(), text.Close()); err != nil {
		return err
	}
	return createDurably(file, b.Bytes())
}

// createDurably writes over nothing, and returns when a stick may be pulled.
func createDurably(file string, b []byte) error {
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return cli.Hint(err, "name a new file in a directory that is there")
	}
	_, err = f.Write(b)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return errors.Join(err, os.Remove(file))
	}
	dir, err := os.Open(filepath.Dir(file))
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

func unlockAuthority(cmd *cobra.Command, file string) (none overlay.AuthorityKey, _ error) {
	b, err := plaintext.ReadFile(file, maxTicket)
	if err != nil {
		return none, err
	}
	passphrase, err := readSecret(cmd, "passphrase of "+file)
	if err != nil {
		return none, err
	}
	identity, err := agefile.NewScryptIdentity(passphrase)
	if err != nil {
		return none, cli.Hint(err, "give it on standard input")
	}
	identity.SetMaxWorkFactor(20) // 1 GiB
	r, err := agefile.Decrypt(armor.NewReader(bytes.NewReader(b)), identity)
	if _, wrong := errors.AsType[*agefile.NoIdentityMatchError](err); wrong {
		return none, fmt.Errorf("%s: wrong passphrase", file)
	}
	if err == nil {
		b, err = io.ReadAll(r)
	}
	if key := overlay.AuthorityKeyOf(string(b)); err == nil && key.Public() != "" {
		return key, nil
	}
	// Not the error of age: it quotes the file, which may be another key.
	return none, fmt.Errorf("%s is damaged, or not what meshd authority export or new wrote", file)
}

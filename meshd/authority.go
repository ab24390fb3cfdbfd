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
	var p paths
	export := withConfirmation(&p, &cobra.Command{
		Use: "export FILE", Short: "Move the root CA key into a passphrase-encrypted file", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return explain(exportAuthority(cmd, p.client(), args[0]), &p)
		},
	})
	restore := &cobra.Command{
		Use: "import FILE", Short: "Import the root CA key on this gateway", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			key, err := decryptRootKey(cmd, args[0])
			if err != nil {
				return err
			}
			if _, err = ctl.ImportAuthority.Do(cmd.Context(), p.client(), ctl.Text{Text: key.Reveal()}); err == nil {
				fmt.Fprintln(cmd.OutOrStdout(), "the key of the authority is here now")
			}
			return explain(err, &p)
		},
	}
	p.addRun(restore)
	draw := &cobra.Command{
		Use: "new FILE", Short: "Generate one key of a multi-party root CA, for init --authority", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			key := overlay.NewAuthorityKey()
			err := encryptRootKey(cmd, args[0], key)
			if err == nil {
				fmt.Fprintln(cmd.OutOrStdout(), key.Public())
			}
			return err
		},
	}
	cmd := &cobra.Command{Use: "authority", Short: "Keep the key of the root CA (the authority) offline"}
	cmd.AddCommand(export, restore, draw)
	return cmd
}

func exportAuthority(cmd *cobra.Command, client *ctl.Client, file string) error {
	fmt.Fprintf(cmd.OutOrStdout(), "The root CA key will be moved to %s and deleted here.\nAdding an issuer or an organisation then needs that file; tickets and renewals do not.\n", file)
	if err := confirm(cmd); err != nil {
		return err
	}
	key, err := ctl.ExportAuthority.Do(cmd.Context(), client, ctl.None{})
	if err != nil {
		return err
	}
	if err := encryptRootKey(cmd, file, overlay.AuthorityKeyOf(key.Text)); err != nil {
		return err
	}
	if _, err = ctl.DeleteAuthority.Do(cmd.Context(), client, key); err == nil {
		fmt.Fprintln(cmd.OutOrStdout(), "it has moved; backups of the state directory still have it")
	}
	return err
}

func encryptRootKey(cmd *cobra.Command, file string, key overlay.AuthorityKey) error {
	passphrase, err := readSecret(cmd, "new passphrase")
	again := passphrase
	if err == nil && cli.IsTerminal(cmd.InOrStdin()) {
		again, err = readSecret(cmd, "repeat passphrase")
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

// createDurably creates a new file and syncs it, so that removable media can be unplugged.
func createDurably(file string, b []byte) error {
	f, err := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return cli.Hint(err, "name a new file in an existing directory")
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

func decryptRootKey(cmd *cobra.Command, file string) (none overlay.AuthorityKey, _ error) {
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
		return none, cli.Hint(err, "give the passphrase on standard input")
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
	return none, fmt.Errorf("%s is damaged, or was not written by meshd authority export or meshd authority new", file)
}

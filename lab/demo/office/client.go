package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

// registration is the number of an A record and its PTR record. Each phase registers new records, so that no cache and
// no earlier update can answer.
type registration int

func (r registration) name() string    { return fmt.Sprintf("pc%d.corp.example.", r) }
func (r registration) address() string { return fmt.Sprintf("10.0.3.%d", r) }
func (r registration) reverse() string { return fmt.Sprintf("%d.3.%s.", r, reverseZone) }

func (o *office) prepareClient(ctx context.Context) error {
	return o.Shell(ctx, "pc", sambaMounts+`printf '[global]\nworkgroup = CORP\nrealm = CORP.EXAMPLE\n' >/etc/samba/smb.conf`)
}

// useDomain has an ordinary user try each task once. The client finds the controllers only through its gateway's DNS
// server, and kinit discards the earlier tickets.
func (o *office) useDomain(ctx context.Context, r registration) {
	o.task("pc gets a Kerberos ticket", o.Shell(ctx, "pc", "echo "+password+" | kinit anna"))
	o.task("pc reads a share", o.readShare(ctx))
	o.task("pc registers an A record", o.register(ctx, r.name(), "A", r.address()))
	o.task("pc registers a PTR record", o.register(ctx, r.reverse(), "PTR", r.name()))
}

// readShare tries the controllers that the domain's SRV records name.
func (o *office) readShare(ctx context.Context) error {
	records, err := o.World().Host("pc").Run(ctx, "dig", "-r", "+short", "_ldap._tcp.corp.example", "SRV")
	errs := []error{fmt.Errorf("no controller of %q serves the share", records), err}
	for word := range strings.FieldsSeq(records) {
		if controller, isName := strings.CutSuffix(word, "."); isName {
			err := o.readShareOf(ctx, controller)
			if err == nil {
				return nil
			}
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

func (o *office) readShareOf(ctx context.Context, controller string) error {
	return o.Shell(ctx, "pc", `rm -f minutes.txt
		smbclient -N --use-kerberos=required --use-krb5-ccache=$KRB5CCNAME //`+controller+`/office -c 'get minutes.txt' >&2
		grep -Fx '`+shareText+`' minutes.txt`)
}

// register sends a dynamic update with GSS-TSIG to the controller that the SOA record names, and looks the record up.
func (o *office) register(ctx context.Context, name, recordType, value string) error {
	err := o.Shell(ctx, "pc", fmt.Sprintf(`printf 'update add %s 60 %s %s\nsend\n' | nsupdate -g`, name, recordType, value))
	// nsupdate rejects the signature of the reply of Samba 4.17, also on the controller itself. Samba has applied the update then.
	failure, failed := errors.AsType[*netlab.CommandError](err)
	if failed && failure.Stderr != "; TSIG error with server: tsig verify failure" {
		return err
	}
	return o.awaitRecord(ctx, "pc", name+" "+recordType, value)
}

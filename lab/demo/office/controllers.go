package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/planetmesh/planetmesh/lab/meshlab"
)

const (
	reverseZone   = "0.10.in-addr.arpa"
	password      = "Laboratory-only-1"
	administrator = " --use-kerberos=off -U Administrator%" + password
	shareText     = "minutes of the meeting"
)

// sambaMounts gives a host its own copy of every path that Samba and Kerberos read or write.
const sambaMounts = `for dir in /etc/samba /var/lib/samba /var/cache /var/log /var/tmp /tmp; do mount -t tmpfs -o mode=755 tmpfs $dir; done
mkdir /run/samba /var/cache/samba /var/log/samba /var/lib/samba/private
printf '[libdefaults]\ndefault_realm = CORP.EXAMPLE\ndns_lookup_kdc = true\nrdns = false\n' >/run/krb5.conf
`

const shareSetup = `mkdir -m 755 /run/share
echo ` + shareText + ` >/run/share/minutes.txt
chmod 644 /run/share/minutes.txt
printf '[office]\npath = /run/share\n' >>/etc/samba/smb.conf
`

// samba retries a failed replication after 5 s instead of 5 minutes. The service dnsupdate is off, so the suite
// registers the service principal names and the SRV records.
// With --model=single, RPC calls between the controllers time out.
const samba = `samba --interactive --model=prefork --option='prefork children=1' --option='server services=-dnsupdate -nbt -wrepl -ntp_signd' \
	--option=dreplsrv:periodic_startup_interval=1 --option=dreplsrv:periodic_interval=5`

// isolateKerberos keeps all hosts from the configuration and the tickets of the user who runs the suite. Each host has its own /run.
func isolateKerberos() error {
	return errors.Join(os.Setenv("KRB5_CONFIG", "/run/krb5.conf"), os.Setenv("KRB5CCNAME", "FILE:/run/tickets"), os.Unsetenv("TMPDIR"))
}

func (o *office) startSamba(ctx context.Context, host, setup string) error {
	if err := o.Shell(ctx, host, sambaMounts+setup+"\nsamba_spnupdate\n"+shareSetup); err != nil {
		return err
	}
	return o.startDaemon(ctx, host, samba, "for port in 53 88 135 389 445; do ss -Hltn sport $port | grep .; done")
}

func (o *office) startDC1(ctx context.Context) error {
	if err := o.startSamba(ctx, "dc1", "samba-tool domain provision --realm CORP.EXAMPLE --domain CORP --adminpass "+password); err != nil {
		return err
	}
	return o.Shell(ctx, "dc1", "samba-tool dns zonecreate "+dc1Address+" "+reverseZone+administrator)
}

// startDC2 finds dc1 through the DNS server of gw-lima, and joins the domain through the mesh.
func (o *office) startDC2(ctx context.Context) error {
	if err := o.awaitRecord(ctx, "dc2", "dc1.corp.example", dc1Address); err != nil {
		return err
	}
	if err := o.startSamba(ctx, "dc2", "samba-tool domain join corp.example DC"+administrator); err != nil {
		return err
	}
	// Samba 4.17 does not register these records of a second controller by itself.
	err := o.Shell(ctx, "dc1", `for record in _kerberos._udp:88 _kerberos._tcp:88 _ldap._tcp:389; do
		samba-tool dns add `+dc1Address+` corp.example ${record%:*} SRV "dc2.corp.example ${record#*:} 0 100"`+administrator+`
	done`)
	// The Knowledge Consistency Checker connects the controllers. Samba would run it within 5 minutes.
	return errors.Join(err, o.Shell(ctx, "dc1", "samba_kcc"), o.Shell(ctx, "dc2", "samba_kcc"))
}

// addUser creates the client's account on dc1, and waits until dc2 can stand in for dc1.
func (o *office) addUser(ctx context.Context) error {
	if err := o.Shell(ctx, "dc1", "samba-tool user create anna "+password); err != nil {
		return err
	}
	o.task("a new user replicates from dc1 to dc2", o.awaitShell(ctx, "dc2", "samba-tool user show anna"))
	return o.awaitRecord(ctx, "dc2", "@127.0.0.1 _ldap._tcp.corp.example SRV", "0 100 389 dc2.corp.example.")
}

// awaitRecord waits until dig on a host prints a record.
func (o *office) awaitRecord(ctx context.Context, host, query, want string) error {
	return o.awaitShell(ctx, host, fmt.Sprintf("dig -r +short %s | grep -Fx '%s'", query, want))
}

func (o *office) sambaLogs() error {
	return errors.Join(meshlab.LogEnd("dc1", o.daemons["dc1"]), meshlab.LogEnd("dc2", o.daemons["dc2"]))
}

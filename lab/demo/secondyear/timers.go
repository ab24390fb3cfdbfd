package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// fire lets a timer elapse now, and waits until its service has ended. All machines share the clock, so the suite cannot
// let time pass.
func (s *suite) fire(ctx context.Context, host, unit string) error {
	const script = `u=%s; d=/run/systemd/system/$u.timer.d
ended() { systemctl show -P ExecMainExitTimestampMonotonic $u.service; }
systemctl is-active --quiet $u.timer
before=$(ended)
mkdir -p $d; printf '[Timer]\nOnActiveSec=1s\nAccuracySec=1s\nRandomizedDelaySec=0\n' >$d/now.conf
systemctl daemon-reload; systemctl restart $u.timer
while now=$(ended); [ $now = $before ] || [ $now = 0 ]; do sleep 1; done
rm -r $d; systemctl daemon-reload
journalctl -o cat -n 12 _SYSTEMD_INVOCATION_ID=$(systemctl show -P InvocationID $u.service)
[ "$(systemctl show -P Result $u.service)" = success ]`
	ctx, cancel := context.WithTimeout(ctx, 2*patience)
	defer cancel()
	log, err := s.on(ctx, host, fmt.Sprintf(script, unit))
	fmt.Fprintf(s.Out, "%s: %s.timer elapses\n%s", host, unit, log)
	return err
}

// shortenPlane gives all control-plane certificates of a host 20 days.
const shortenPlane = `printf 'apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\nkubernetesVersion: %s\ncertificateValidityPeriod: 480h\n' $(kubeadm version -o short) >/tmp/short.yaml
kubeadm certs renew all --config /tmp/short.yaml >/dev/null; rm /tmp/short.yaml`

// shorten has the cluster's CA sign a certificate of a host again, for some days. The key stays in the file that has it.
func (s *suite) shorten(ctx context.Context, host, file, key string, days int) error {
	request, err := s.on(ctx, host, fmt.Sprintf("openssl x509 -x509toreq -copy_extensions copy -in %s -key %s", file, key))
	if err != nil {
		return err
	}
	signed, err := s.on(ctx, planes[0], fmt.Sprintf("cd /etc/kubernetes/pki; echo '%s' | openssl x509 -req -copy_extensions copy -CA ca.crt -CAkey ca.key -days %d", request, days))
	if err != nil {
		return err
	}
	_, err = s.on(ctx, host, fmt.Sprintf(`f=$(readlink -f %s); cp -p $f $f.new; { echo '%s'; sed -n '/BEGIN.*KEY/,/END.*KEY/p' $f; } >$f.new; mv $f.new $f`, file, signed))
	return err
}

// renewal shortens the certificates of the control planes and of all kubelets, lets the timers elapse in the order of two
// days, and reads the certificates from the ports. The operator runs no command.
func (s *suite) renewal(ctx context.Context) error {
	workers := []string{"node01", lent}
	ports := map[string][]uint16{}
	for _, host := range slices.Concat(planes, workers) {
		ports[host] = []uint16{10250}
		if err := s.shorten(ctx, host, "/var/lib/kubelet/pki/kubelet.crt", "/var/lib/kubelet/pki/kubelet.key", 20); err != nil {
			return err
		}
	}
	hours := map[string]bool{}
	for _, host := range planes {
		ports[host] = append(ports[host], 2379, 2380, 6443)
		hour, err := s.on(ctx, host, shortenPlane+"; systemctl show -P NextElapseUSecRealtime kubeinit-certs.timer")
		if err != nil || hours[hour] {
			return errors.Join(fmt.Errorf("%s needs a time of its own, and has %s", host, hour), err)
		}
		hours[hour] = true
	}
	// each waits until every port has a certificate that is long-lived, or is not.
	each := func(long bool, note func(error) error) (all error) {
		for host, list := range ports {
			for _, port := range list {
				all = errors.Join(all, note(await(ctx, func() error {
					left, err := s.lifetime(ctx, host, port)
					if err == nil && (left > 300*24*time.Hour) != long {
						err = fmt.Errorf("the certificate on port %d of %s has %.0f days left", port, host, left.Hours()/24)
					}
					return err
				})))
			}
		}
		return all
	}
	if err := each(false, func(err error) error { return err }); err != nil {
		return err
	}
	for _, host := range slices.Concat(workers, planes, workers) {
		if err := s.fire(ctx, host, "kubeinit-certs"); err != nil {
			return err
		}
	}
	return errors.Join(each(true, s.renewed.note), s.Show(ctx, "kubeinit status -f cluster.yaml"))
}

// lifetime is what the certificate on a port of a host has left.
func (s *suite) lifetime(ctx context.Context, host string, port uint16) (left time.Duration, err error) {
	conn, err := s.World.Operator().Net().Dial(ctx, "tcp", netip.AddrPortFrom(s.World.Host(host).Addr(), port).String())
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	err = tls.Client(conn, &tls.Config{
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			left = time.Until(state.PeerCertificates[0].NotAfter)
			return nil
		},
	}).HandshakeContext(ctx)
	if left != 0 { // etcd then asks for a client certificate
		err = nil
	}
	return left, err
}

const backupDir = "/var/backups/kubeinit"

// ageBackups makes the backups of a host a week older.
const ageBackups = "touch -d '7 days ago' /var/lib/kubeinit/last-backup"

// backups lets two more backups fall due. The oldest of the three must go, a foreign file must stay, and kubeinit restore
// must accept the newest backup.
func (s *suite) backups(ctx context.Context) error {
	const host = "master02"
	first, err := s.on(ctx, host, "cd "+backupDir+"; ls; echo other >planet-"+host+"-20200101T000000Z.age")
	if err != nil {
		return err
	}
	for range 2 {
		if _, err := s.on(ctx, host, ageBackups); err != nil {
			return err
		}
		if err := s.fire(ctx, host, "kubeinit-backup"); err != nil {
			return err
		}
	}
	listed, err := s.on(ctx, host, "ls "+backupDir)
	files := strings.Fields(listed)
	if err != nil || len(files) != 3 || !strings.Contains(files[0], "20200101") || strings.Contains(listed, first) {
		return errors.Join(fmt.Errorf("after the backup %q, %s has %q", first, backupDir, files), err)
	}
	newest, err := s.on(ctx, host, "cat "+backupDir+"/"+files[2])
	if err := errors.Join(err, s.WriteFile("scheduled.age", []byte(newest))); err != nil {
		return err
	}
	// Without a terminal, restore verifies the file, shows its plan and stops at the question.
	return s.Show(ctx, "kubeinit restore -f cluster.yaml --from scheduled.age 2>&1 | grep 'cannot ask for confirmation'")
}

// backupsStay checks that reset has left the scheduled backups.
func (s *suite) backupsStay(ctx context.Context) (err error) {
	for _, host := range planes {
		_, lsErr := s.on(ctx, host, "ls "+backupDir+"/planet-"+host+"-*.age")
		err = errors.Join(err, lsErr)
	}
	return err
}

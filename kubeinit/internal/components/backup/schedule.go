package backup

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"filippo.io/age"

	"github.com/planetmesh/planetmesh/internal/system/outfile"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// The names of scheduled backups on a control plane.
const (
	// Unit names the systemd service and its timer.
	Unit = "kubeinit-backup"
	// ScheduleFile has a Schedule in JSON.
	ScheduleFile = "/etc/kubeinit/backup.json"
	// LastFile is written after each backup, and has the backup's size and path.
	LastFile = journal.Dir + "/last-backup"
	// LastIsIntact is a condition for a shell: the last backup exists, and has its size. The condition sets $file to the path.
	LastIsIntact = `{ read -r size file <` + LastFile + ` && [ "$(stat -c %s "$file")" = "$size" ]; } 2>/dev/null`
)

// TimeLayout is the time in the name of a backup.
const TimeLayout = "20060102T150405Z"

// Schedule is what a control plane needs to save backups by itself. It has no secret in plaintext.
type Schedule struct {
	inventory.Backup
	Cluster, Host string
	Address       netip.Addr
	MeshSecrets   []EncryptedSecret `json:",omitempty"`

	changed time.Time // when the settings were written
}

// ReadSchedule reads a ScheduleFile.
func ReadSchedule(file string) (s Schedule, err error) {
	info, statErr := os.Stat(file)
	text, err := os.ReadFile(file)
	if err != nil || statErr != nil {
		return s, errors.Join(statErr, err)
	}
	if err := json.Unmarshal(text, &s); err != nil || s.Keep < 1 {
		return s, errors.Join(fmt.Errorf("%s is damaged; kubeinit apply writes it again", file), err)
	}
	s.changed = info.ModTime()
	return s, nil
}

// slack keeps the random delay of the hourly timer from postponing a backup by an hour.
const slack = 30 * time.Minute

// Run saves a backup of this machine, which h is, if the backup that the LastFile last names is old, is damaged or had
// other settings. Run then deletes the oldest backups. It needs the API, so that backups of a broken cluster never replace good backups.
func (s Schedule) Run(ctx context.Context, h host.Host, last string, out io.Writer) error {
	if info, err := os.Stat(last); err == nil && info.ModTime().After(s.changed) && time.Since(info.ModTime()).Abs() < s.Every-slack && isIntact(last) {
		return nil
	}
	inv := &inventory.Inventory{
		Cluster: inventory.Cluster{Name: s.Cluster},
		Hosts:   []inventory.Host{{Name: s.Host, NodeIP: s.Address, Roles: []inventory.Role{inventory.ControlPlane}}},
	}
	hosts := map[string]host.Host{s.Host: h}
	to, err := age.ParseRecipients(strings.NewReader(strings.Join(s.Recipients, "\n")))
	if err := errors.Join(err, kube.WaitReady(ctx, time.Minute, &inv.Hosts[0], h), os.MkdirAll(s.Directory, 0o700)); err != nil {
		return err
	}
	file := filepath.Join(s.Directory, fmt.Sprintf("%s-%s-%s.age", s.Cluster, s.Host, time.Now().UTC().Format(TimeLayout)))
	info, err := Save(ctx, inv, hosts, Destination{File: file, Recipients: to, EncryptedMeshSecrets: s.MeshSecrets})
	if err != nil {
		return err
	}
	fmt.Fprintln(out, "saved", file)
	line, err := describe(file)
	if err == nil {
		err = outfile.Replace(last, line, 0o600, func(io.Reader) error { return nil })
	}
	return errors.Join(err, s.prune(filepath.Base(file), info.cas, out))
}

// describe returns the content of LastFile for a backup.
func describe(file string) ([]byte, error) {
	info, err := os.Stat(file)
	if err != nil {
		return nil, err
	}
	return fmt.Appendln(nil, info.Size(), file), nil
}

// isIntact is LastIsIntact.
func isIntact(last string) bool {
	noted, _ := os.ReadFile(last) // an empty text names no file
	_, file, _ := strings.Cut(strings.TrimSpace(string(noted)), " ")
	now, err := describe(file)
	return err == nil && bytes.Equal(now, noted)
}

// prune keeps the backup that was just saved, and the newest of the others. It deletes only files that have this host's
// name, and this cluster's CA in their header: the directory may be shared.
func (s Schedule) prune(saved string, cas []string, out io.Writer) error {
	form := regexp.MustCompile(`^` + regexp.QuoteMeta(s.Cluster+"-"+s.Host) + `-\d{8}T\d{6}Z\.age$`)
	entries, err := os.ReadDir(s.Directory)
	kept := 1
	for _, e := range slices.Backward(entries) {
		file := filepath.Join(s.Directory, e.Name())
		if e.Name() == saved || !e.Type().IsRegular() || !form.MatchString(e.Name()) || !ownership.SameCA(readHeader(file).cas, cas) {
			continue
		}
		if kept++; kept > s.Keep {
			fmt.Fprintln(out, "deleting", file)
			err = errors.Join(err, os.Remove(file))
		}
	}
	return err
}

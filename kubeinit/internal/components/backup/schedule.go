package backup

import (
	"bytes"
	"context"
	"crypto/sha256"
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
	// LastFile is written after each backup, and has the backup's size and path. A second line has its SHA-256, unless an
	// earlier release has saved the backup.
	LastFile = journal.Dir + "/last-backup"
	// LastIsIntact is a condition for a shell: the last backup exists, and is unchanged. The condition sets $file to the path.
	LastIsIntact = `{ read -r size file <` + LastFile + ` && [ "$(stat -c %s "$file")" = "$size" ] && sum=$(sed 1d ` + LastFile + `) &&
	{ [ -z "$sum" ] || [ "$(sha256sum <"$file")" = "$sum  -" ]; }; } 2>/dev/null`
)

// TimeLayout is the time in the name of a backup.
const TimeLayout = "20060102T150405Z"

// Schedule is what a control plane needs to save backups by itself. It has no secret in plaintext.
//
// An hourly systemd timer reads the Schedule from ScheduleFile, and calls Run. The embedded settings come from the inventory:
// Run saves a backup to Directory at the interval Every, encrypts it to Recipients, and keeps the newest Keep backups.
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

// slack is how much earlier than Every a backup is due. Without it, the random delay of the hourly timer could postpone
// a backup by an hour.
const slack = 30 * time.Minute

// Run saves a backup if one is due, and then deletes the oldest backups. h is the local machine, and lastFile is the path
// of its LastFile. Run needs a ready API server, so that backups of a broken cluster never replace good backups.
func (s Schedule) Run(ctx context.Context, h host.Host, lastFile string, out io.Writer) error {
	if !s.isDue(lastFile) {
		return nil
	}
	// A control plane does not have the inventory, so Save gets an inventory with only this host.
	inv := &inventory.Inventory{
		Cluster: inventory.Cluster{Name: s.Cluster},
		Hosts:   []inventory.Host{{Name: s.Host, NodeIP: s.Address, Roles: []inventory.Role{inventory.ControlPlane}}},
	}
	hosts := map[string]host.Host{s.Host: h}
	to, parseErr := age.ParseRecipients(strings.NewReader(strings.Join(s.Recipients, "\n")))
	apiErr := kube.WaitReady(ctx, time.Minute, &inv.Hosts[0], h)
	if err := errors.Join(parseErr, apiErr, os.MkdirAll(s.Directory, 0o700)); err != nil {
		return err
	}
	file := filepath.Join(s.Directory, fmt.Sprintf("%s-%s-%s.age", s.Cluster, s.Host, time.Now().UTC().Format(TimeLayout)))
	info, err := Save(ctx, inv, hosts, Destination{File: file, Recipients: to, EncryptedMeshSecrets: s.MeshSecrets})
	if err != nil {
		return err
	}
	fmt.Fprintln(out, "saved", file)
	line, err := lastFileContent(file)
	if err == nil {
		alwaysReplace := func(io.Reader) error { return nil }
		err = outfile.Replace(lastFile, line, 0o600, alwaysReplace)
	}
	return errors.Join(err, s.prune(filepath.Base(file), info.caHashes, out))
}

// isDue reports whether the last backup is missing, was saved with other settings, is old or is damaged.
func (s Schedule) isDue(lastFile string) bool {
	info, err := os.Stat(lastFile)
	if err != nil {
		return true
	}
	sameSettings := info.ModTime().After(s.changed)
	recent := time.Since(info.ModTime()).Abs() < s.Every-slack // with Abs, a time far in the future cannot suspend the backups
	return !sameSettings || !recent || !isIntact(lastFile)
}

// lastFileContent returns the content of LastFile for a backup.
func lastFileContent(file string) ([]byte, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	sum := sha256.New()
	size, err := io.Copy(sum, f)
	return fmt.Appendf(nil, "%d %s\n%x\n", size, file, sum.Sum(nil)), err
}

// isIntact reports whether the backup that lastFile names exists, and is unchanged. LastIsIntact is the same check
// for a shell.
func isIntact(lastFile string) bool {
	noted, _ := os.ReadFile(lastFile) // after an error the text is empty, and names no file
	line, _, _ := strings.Cut(string(noted), "\n")
	_, file, _ := strings.Cut(line, " ")
	actual, err := lastFileContent(file)
	return err == nil && bytes.Equal(actual, noted)
}

// prune deletes all but s.Keep backups. It keeps the backup with the file name saved, and the newest of the others.
// The directory may be shared, so prune deletes only files that have this host's name, and this cluster's CA in their header.
func (s Schedule) prune(saved string, caHashes []string, out io.Writer) error {
	form := regexp.MustCompile(`^` + regexp.QuoteMeta(s.Cluster+"-"+s.Host) + `-\d{8}T\d{6}Z\.age$`)
	entries, err := os.ReadDir(s.Directory)
	count := 1                                   // the backup that was just saved
	for _, e := range slices.Backward(entries) { // the names sort by time, so the newest comes first
		file := filepath.Join(s.Directory, e.Name())
		isOtherBackup := e.Name() != saved && e.Type().IsRegular() && form.MatchString(e.Name())
		if !isOtherBackup || !ownership.SameCA(readHeader(file).caHashes, caHashes) {
			continue
		}
		count++
		if count > s.Keep {
			fmt.Fprintln(out, "deleting", file)
			err = errors.Join(err, os.Remove(file))
		}
	}
	return err
}

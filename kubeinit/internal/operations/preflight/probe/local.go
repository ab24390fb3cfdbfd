package probe

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Parameters of the clock and disk measurements, which an agent makes on its own host.
const (
	clockTries  = 5
	fsyncWrites = 128
	fsyncBytes  = 2300            // the block size of the fio benchmark in etcd's documentation
	fsyncLimit  = 3 * time.Second // for all writes together
)

// clockAhead returns how far the time of the host's date command is ahead of the kernel's clock. Usually the result is 0.
// Otherwise the host's programs get another time than the kernel's, and their time is what matters.
//
// clockAhead runs date several times, and uses the fastest call, which has the smallest error.
func clockAhead(ctx context.Context) (time.Duration, error) {
	var ahead time.Duration
	fastest := time.Duration(-1) // -1 before the first call
	for range clockTries {
		began := time.Now()
		out, err := exec.CommandContext(ctx, "date", "+%s.%N").Output()
		took := time.Since(began)
		if err != nil {
			return 0, fmt.Errorf("run date: %w", err)
		}
		reported, err := parseDate(string(out))
		if err != nil {
			return 0, err
		}
		if fastest < 0 || took < fastest {
			fastest = took
			// The estimate assumes that date has read the clock halfway through the call.
			ahead = reported.Sub(began.Add(took / 2))
		}
	}
	if ahead.Abs() <= fastest { // The difference is within the error of the measurement.
		return 0, nil
	}
	return ahead, nil
}

// parseDate reads "1763864096.123456789".
func parseDate(text string) (time.Time, error) {
	sec, frac, ok := strings.Cut(strings.TrimSpace(text), ".")
	s, err := strconv.ParseInt(sec, 10, 64)
	if err != nil || s < 0 || s > 1<<36 {
		return time.Time{}, fmt.Errorf("date printed %.40q, want seconds since 1970", text)
	}
	if !ok || len(frac) != 9 {
		return time.Time{}, fmt.Errorf("date printed %.40q, want nine decimal places", text)
	}
	n, err := strconv.ParseUint(frac, 10, 32)
	if err != nil {
		return time.Time{}, fmt.Errorf("date printed %.40q, want nine decimal places", text)
	}
	return time.Unix(s, int64(n)), nil
}

// measureFsync measures the latency of fdatasync, and stores the result in r. It appends to a file as etcd appends to its
// log. The file is in dir, or in the nearest parent directory that exists, and is unlinked as soon as it is open.
func measureFsync(ctx context.Context, dir string, r *Ready) error {
	f, err := os.CreateTemp(nearestExistingDir(dir), ".kubeinit-probe-*")
	if err != nil {
		return err
	}
	defer f.Close()
	if err := os.Remove(f.Name()); err != nil {
		return err
	}
	began, data := time.Now(), make([]byte, fsyncBytes)
	var took []int64
	for len(took) < fsyncWrites && time.Since(began) < fsyncLimit && ctx.Err() == nil {
		if _, err := f.Write(data); err != nil {
			return err
		}
		syncBegan := time.Now()
		if err := fdatasync(int(f.Fd())); err != nil {
			return fmt.Errorf("fdatasync in %s: %w", dir, err)
		}
		took = append(took, int64(time.Since(syncBegan)))
	}
	if len(took) == 0 {
		return errors.New("no write was tried")
	}
	r.FsyncNanos = quantiles(slices.Clone(took)).P99
	r.FsyncCount = len(took)
	return nil
}

// nearestExistingDir returns dir if it exists, and otherwise the nearest parent directory that exists.
func nearestExistingDir(dir string) string {
	for ; dir != "/" && dir != "."; dir = filepath.Dir(dir) {
		if info, err := os.Stat(dir); err == nil && info.IsDir() {
			return dir
		}
	}
	return "/"
}

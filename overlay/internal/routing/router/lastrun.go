package router

import (
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// lastRunFile, in the state directory, exists while the host may have an nftables table or unreachable routes of this
// gateway. The table and the routes are identified by the name of the interface, which the next start may not know.
// The file is not synced, because the table and the routes do not survive a power cut either.
const lastRunFile = "hostnet.interface"

// lastRun is the content of lastRunFile.
type lastRun struct {
	Boot      string `json:"boot"` // the kernel's boot_id
	Interface string `json:"interface"`
	KeepHost  bool   `json:"keep_host"`
}

func thisRun(link string, keepHost bool) lastRun {
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // empty at every start if it cannot be read
	return lastRun{string(bytes.TrimSpace(boot)), link, keepHost}
}

// readLastRun reads lastRunFile. It returns the zero value if there is no complete file.
func readLastRun(dir string) (last lastRun) {
	data, err := os.ReadFile(filepath.Join(dir, lastRunFile))
	if dir == "" || err != nil {
		return lastRun{}
	}
	if err := json.Unmarshal(data, &last); err != nil {
		return lastRun{}
	}
	return last
}

// save writes lastRunFile if its content differs.
func (r lastRun) save(dir string) error {
	data, err := json.Marshal(r)
	if err != nil || readLastRun(dir) == r {
		return err
	}
	return os.WriteFile(filepath.Join(dir, lastRunFile), data, 0o600)
}

func removeLastRun(dir string) error {
	err := os.Remove(filepath.Join(dir, lastRunFile))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.EROFS) { // a file that stays costs one needless cleanup
		return nil
	}
	return err
}

// CleanupLastRun calls Cleanup for the last run, if that run had another Interface or KeepHost than cfg. A start with cfg
// would not find what that run has left on the host. cfg.Interface is empty for a gateway that has no interface now.
func CleanupLastRun(cfg CleanupConfig) error {
	last := readLastRun(cfg.Dir)
	now := thisRun(cfg.Interface, cfg.KeepHost)
	if last.Interface == "" || last.Boot != now.Boot || last == now { // no last run, a reboot has cleaned up, or nothing differs
		return nil
	}
	cfg.Restart = last.Interface == cfg.Interface // if only KeepHost differs, the unreachable routes stay for this run
	cfg.Interface = last.Interface
	cfg.KeepHost = last.KeepHost
	return Cleanup(cfg)
}

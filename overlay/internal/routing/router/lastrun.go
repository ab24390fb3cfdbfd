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
// gateway. Both go by the name of the interface, which the next start may not know. It is not synced, because they do
// not survive a power cut either.
const lastRunFile = "hostnet.interface"

type lastRun struct {
	Boot      string `json:"boot"` // the kernel's boot_id
	Interface string `json:"interface"`
	KeepHost  bool   `json:"keep_host"`
}

func thisRun(link string, keepHost bool) lastRun {
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // empty at every start if it cannot be read
	return lastRun{string(bytes.TrimSpace(boot)), link, keepHost}
}

// readLastRun returns the zero value if there is no complete file.
func readLastRun(dir string) (last lastRun) {
	if data, err := os.ReadFile(filepath.Join(dir, lastRunFile)); dir == "" || err != nil || json.Unmarshal(data, &last) != nil {
		return lastRun{}
	}
	return last
}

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

// CleanupLastRun is Cleanup for what the last run has left and a start with cfg would not find, because it had another
// Interface or KeepHost. Interface is empty for a gateway that has none now.
func CleanupLastRun(cfg CleanupConfig) error {
	last := readLastRun(cfg.Dir)
	now := thisRun(cfg.Interface, cfg.KeepHost)
	if last.Interface == "" || last.Boot != now.Boot || last == now {
		return nil
	}
	cfg.Restart = last.Interface == cfg.Interface
	cfg.Interface = last.Interface
	cfg.KeepHost = last.KeepHost
	return Cleanup(cfg)
}

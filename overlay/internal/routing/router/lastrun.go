package router

import (
	"bytes"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
)

// lastRunFile, in the state directory, exists while the host may have an nftables table or unreachable routes of this
// gateway. The table and the routes are identified by the name of the interface, which the next start may not know.
// The file is not synced, because the table and the routes do not survive a power cut either.
const lastRunFile = "hostnet.interface"

// lastRun is the content of lastRunFile.
type lastRun struct {
	Boot      string `json:"boot"` // the kernel's boot_id
	Interface string `json:"interface"`
}

func thisRun(link string) lastRun {
	boot, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // empty at every start if it cannot be read
	return lastRun{string(bytes.TrimSpace(boot)), link}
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

// CleanupLastRun removes what the last run has left on the host, if that run had another interface. A start with cfg would
// not find it. The new interface first gets the same protection. cfg.Interface is empty for a gateway without an interface.
func CleanupLastRun(cfg CleanupConfig) error {
	last := readLastRun(cfg.Dir)
	now := thisRun(cfg.Interface)
	if last.Interface == "" || last.Boot != now.Boot || last == now { // no last run, a reboot has cleaned up, or nothing differs
		return nil
	}
	cfg.Interface = last.Interface
	if now.Interface == "" {
		return Cleanup(cfg)
	}
	_, err := restoreAs(cfg.Dir, now.Interface, cfg.Log)
	return errors.Join(err, cleanUpInterface(cfg))
}

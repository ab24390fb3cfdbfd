package atomicfile

import (
	"errors"
	"time"

	"golang.org/x/sys/windows"
)

// rename replaces a file, and returns when that survives a crash. It tries for two seconds, because virus
// scanners and indexers hold new files open for a moment.
func rename(from, to string) error {
	source, err := windows.UTF16PtrFromString(from)
	if err != nil {
		return err
	}
	target, err := windows.UTF16PtrFromString(to)
	if err != nil {
		return err
	}
	for pause := time.Millisecond; ; pause *= 2 {
		err := windows.MoveFileEx(source, target, windows.MOVEFILE_REPLACE_EXISTING|windows.MOVEFILE_WRITE_THROUGH)
		busy := errors.Is(err, windows.ERROR_ACCESS_DENIED) || errors.Is(err, windows.ERROR_SHARING_VIOLATION)
		if !busy || pause > 2*time.Second {
			return err
		}
		time.Sleep(pause)
	}
}

// SyncDir does nothing: Windows cannot sync a directory.
func SyncDir(string) error { return nil }

package outfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// A new backup may turn out to be worse than the backup that it replaces. A caller can therefore keep the old file as a
// previous version, NAME.previous-N: KeepPrevious before the replacement, and PrunePrevious after it.

// previousInfix precedes the number of a previous version of a file. The newest version has the highest number.
const previousInfix = ".previous-"

func previousName(name string, number int) string { return name + previousInfix + strconv.Itoa(number) }

// previousNumbers returns the numbers of the previous versions of a file, in ascending order.
func previousNumbers(name string) ([]int, error) {
	entries, err := os.ReadDir(filepath.Dir(name))
	base := filepath.Base(name)
	var numbers []int
	for _, e := range entries {
		number, err := strconv.Atoi(strings.TrimPrefix(e.Name(), base+previousInfix))
		if err == nil && number > 0 && e.Name() == previousName(base, number) {
			numbers = append(numbers, number)
		}
	}
	slices.Sort(numbers)
	return numbers, err
}

// KeepPrevious keeps a file that is about to be replaced as NAME.previous-N. Its error is worded like that of a Guard.
func KeepPrevious(name string) error {
	numbers, err := previousNumbers(name)
	if err == nil {
		kept := previousName(name, slices.Max(append(numbers, 0))+1)
		// A hard link leaves the file under its own name too, until the replacement succeeds.
		err = os.Link(name, kept)
		if err != nil && !errors.Is(err, fs.ErrExist) { // some file systems have no hard links
			err = os.Rename(name, kept)
		}
	}
	if err != nil {
		return fmt.Errorf("cannot be kept under another name: %w", err)
	}
	return nil
}

// PrunePrevious deletes old previous versions of a file. It considers only the versions for which superseded returns true,
// such as the backups of the same cluster. The newest keep of those versions stay. If name is not a regular file,
// PrunePrevious deletes nothing.
func PrunePrevious(name string, keep int, superseded func(previous string) bool) error {
	if !isRegular(name) {
		return nil
	}
	numbers, err := previousNumbers(name)
	if errors.Is(err, fs.ErrPermission) { // KeepPrevious has kept nothing in a directory that it cannot list
		return nil
	}
	for _, number := range slices.Backward(numbers) {
		previous := previousName(name, number)
		if !isRegular(previous) || !superseded(previous) {
			continue
		}
		keep--
		if keep < 0 {
			err = errors.Join(err, os.Remove(previous))
		}
	}
	return err
}

func isRegular(name string) bool {
	info, err := os.Lstat(name)
	return err == nil && info.Mode().IsRegular()
}

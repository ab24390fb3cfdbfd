package overlay

import (
	"fmt"
	"slices"
)

// filePending has files that belong together, until all are written. Keys may be among them.
const filePending = "pending.key"

// saveTogether stores all files or none, as the next start sees it. One call at a time.
func saveTogether(store Store, files ...stateFile) error {
	if err := finishPending(store); err != nil {
		return err
	}
	var list [][]byte
	for _, f := range files {
		list = append(list, []byte(f.name), f.b)
	}
	if err := saveList(store, filePending, list); err != nil {
		return err
	}
	return finishPending(store)
}

func finishPending(store Store) error {
	list, err := loadList(store, filePending)
	if len(list) == 0 {
		return err
	}
	if len(list)%2 != 0 {
		return fmt.Errorf("%s: cut short: %w", filePending, ErrStateCorrupt)
	}
	for f := range slices.Chunk(list, 2) {
		if err := store.Save(string(f[0]), f[1]); err != nil {
			return err
		}
	}
	return store.Delete(filePending)
}

package meshtypes

// Store keeps a gateway's state: its keys, its certificate, the records of its peers, and an issuer's ledger of members
// and tickets. Names are short file names. Implementations are safe for concurrent use.
type Store interface {
	// Load returns what Save stored under name, or an error that is
	// fs.ErrNotExist, ErrStateCorrupt or ErrStateExposed.
	Load(name string) ([]byte, error)
	// Save stores b under name, atomically, and returns when it
	// survives a crash.
	Save(name string, b []byte) error
	// Delete removes name; a name that is not there is no error.
	Delete(name string) error
	// Lock makes the caller the only user until unlock, or returns
	// ErrStateInUse at once.
	Lock() (unlock func() error, err error)
}

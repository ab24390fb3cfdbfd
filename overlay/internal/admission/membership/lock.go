package membership

// lock is a mutex that may be held during a request to a peer. In a testing/synctest bubble, a goroutine that waits
// for a sync.Mutex stops the clock, so that the request would never end.
type lock chan struct{}

func newLock() lock { return make(lock, 1) }

func (l lock) Lock()   { l <- struct{}{} }
func (l lock) Unlock() { <-l }

func (l lock) TryLock() bool {
	select {
	case l <- struct{}{}:
		return true
	default:
		return false
	}
}

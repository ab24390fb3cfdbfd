//go:build !linux

package udp

// setOffload does nothing: there is none.
func setOffload(*Bind, bool) {}

//go:build !integration

package command

// elevate does nothing: these tests need no rights.
func elevate() error { return nil }

//go:build !linux

package testwait

func passesEarly(func() error) bool { return false }

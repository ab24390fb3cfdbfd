//go:build !linux

package bugreport

var withoutIP map[string]func() (string, error)

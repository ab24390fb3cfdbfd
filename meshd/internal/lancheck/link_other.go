//go:build !linux

package lancheck

func linkKind(int) string { return "" }

func isPort(int) bool { return false }

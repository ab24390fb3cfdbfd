//go:build !linux

package lancheck

func linkKind(int) string { return "" }

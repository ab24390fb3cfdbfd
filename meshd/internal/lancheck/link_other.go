//go:build !linux

package lancheck

func linkKind(int) string { return "" }

func sourceRules(string) []sourceRule { return nil }

//go:build !linux

package wgfast

func releasePages([]byte) {}

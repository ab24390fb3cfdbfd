//go:build !linux

package router

func sendTest(string, []testFlow) error { return ErrUnsupported }

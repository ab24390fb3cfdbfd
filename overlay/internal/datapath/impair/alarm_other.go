//go:build !linux

package impair

func newAlarm() (alarm, error) { return newTimer(), nil }

//go:build !linux

package dnsd

import "context"

func watchAddresses(context.Context, chan<- struct{}) {}

//go:build !linux

package fdset

import "errors"

func duplicate(int) (int, error) { return -1, errors.ErrUnsupported }

func release(int) {}

// PutData is unsupported: only Linux has a TUN device to take over.
func (*Set) PutData(string, []byte) error { return errors.ErrUnsupported }

// TakeData is unsupported, as PutData.
func (*Set) TakeData(string, int64) ([]byte, error) { return nil, errors.ErrUnsupported }

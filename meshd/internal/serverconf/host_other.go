//go:build !unix

package serverconf

import "io/fs"

const noBlock = 0

func permits(string, string, string, fs.FileMode) bool { return true }

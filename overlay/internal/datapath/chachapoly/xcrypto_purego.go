//go:build purego

package chachapoly

func detectXCrypto() Implementation { return Generic }

package vyos

import (
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/meshd/internal/tunnelconf"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// cipherName is the word of VyOS for a cipher.
type cipherName struct {
	word   string
	cipher openvpn.Cipher
}

// ciphers are the ciphers that VyOS can set. Some versions have fewer; see cipherWord.
var ciphers = []cipherName{
	{"aes128", openvpn.CipherAES128CBC},
	{"aes192", openvpn.CipherAES192CBC},
	{"aes256", openvpn.CipherAES256CBC},
	{"aes128gcm", openvpn.CipherAES128GCM},
	{"aes192gcm", openvpn.CipherAES192GCM},
	{"aes256gcm", openvpn.CipherAES256GCM},
	{"3des", openvpn.CipherTripleDESCBC},
	{"bf128", openvpn.CipherBlowfishCBC},
	{"none", openvpn.CipherNone},
}

// cipherWord returns the word of a VyOS version for a cipher. If the version lacks the cipher, it returns a problem and a fix.
func cipherWord(v Version, c openvpn.Cipher) (word, problem, fix string) {
	i := slices.IndexFunc(ciphers, func(e cipherName) bool { return e.cipher == c })
	const useAES = "\"cipher: AES-256-CBC\" here, and the commands of this command on the router"
	switch {
	case i < 0:
		return "", fmt.Sprintf("vyos has no setting for cipher %s", c), "\"cipher: AES-256-CBC\" or another AES cipher"
	case v == V12 && tunnelconf.IsGCM(c):
		return "", fmt.Sprintf("vyos 1.2 has no cipher %s", c), "\"cipher: AES-256-CBC\""
	case v == V12 && c == openvpn.CipherNone:
		return "", "vyos 1.2 cannot do without a cipher", useAES
	case v == V14 && c == openvpn.CipherBlowfishCBC:
		// For bf128, VyOS writes the option "keysize", which OpenVPN 2.6 refuses. A tunnel with a static key still gets BF-CBC,
		// as the default, if the commands set no cipher.
		return "", "openvpn on vyos 1.4 does not start with \"encryption cipher bf128\"", useAES
	case v == V15 && c == openvpn.CipherBlowfishCBC:
		return "", "vyos 1.5 has no cipher BF-CBC", useAES
	}
	return ciphers[i].word, "", ""
}

// cipherNamed returns the cipher that a word of any VyOS version stands for, and reports whether the word is known.
func cipherNamed(word string) (openvpn.Cipher, bool) {
	for _, e := range ciphers {
		if e.word == word {
			return e.cipher, true
		}
	}
	return "", false
}

// digests are the words of VyOS for digests; 1.2 has no sha384.
var digests = []struct {
	word   string
	digest openvpn.Digest
}{
	{"md5", openvpn.DigestMD5},
	{"sha1", openvpn.DigestSHA1},
	{"sha256", openvpn.DigestSHA256},
	{"sha384", openvpn.DigestSHA384},
	{"sha512", openvpn.DigestSHA512},
}

// digestWord is like cipherWord, for a digest.
func digestWord(v Version, d openvpn.Digest) (word, problem, fix string) {
	for _, e := range digests {
		if e.digest != d {
			continue
		}
		if v == V12 && d == openvpn.DigestSHA384 {
			return "", "vyos 1.2 has no digest SHA384", "\"auth: SHA256\" or \"auth: SHA512\""
		}
		return e.word, "", ""
	}
	return "", fmt.Sprintf("vyos has no setting for digest %s", d), "\"auth: SHA256\""
}

func digestNamed(word string) (openvpn.Digest, bool) {
	for _, e := range digests {
		if e.word == word {
			return e.digest, true
		}
	}
	return "", false
}

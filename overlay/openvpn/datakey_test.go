package openvpn

import "testing"

func TestKeysOfGCMAreReplacedBeforeTheirLimit(t *testing.T) {
	for _, cipher := range []Cipher{CipherAES256GCM, CipherChaCha20Poly1305} {
		spec, _ := cipherSpecOf(cipher)
		for name, used := range map[string]func(k *dataKey) *aeadBox{
			"sent":     func(k *dataKey) *aeadBox { return k.send.box.(*aeadBox) },
			"received": func(k *dataKey) *aeadBox { return k.recv.(*aeadBox) },
		} {
			k, err := newDataKey(agreement{cipher: spec}, DigestSHA1, GenerateStaticKey(), TLSServer, 0, 0)
			if err != nil {
				t.Fatal(err)
			}
			if used(k).blocks = gcmLimit - 1; k.exhausted() {
				t.Errorf("%s key is worn below the limit (%s)", cipher, name)
			}
			if used(k).blocks++; k.exhausted() != (cipher == CipherAES256GCM) {
				t.Errorf("%s key at the limit (%s): worn is %v", cipher, name, k.exhausted())
			}
		}
	}
}

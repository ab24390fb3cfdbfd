package openvpn

import "testing"

func TestKeysOfGCMAreReplacedBeforeTheirLimit(t *testing.T) {
	for _, cipher := range []Cipher{CipherAES256GCM, CipherChaCha20Poly1305} {
		spec, _ := cipherSpecOf(cipher)
		for name, used := range map[string]func(k *dataKey) *aeadCodec{
			"sent":     func(k *dataKey) *aeadCodec { return k.send.sealer.(*aeadCodec) },
			"received": func(k *dataKey) *aeadCodec { return k.recv.(*aeadCodec) },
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

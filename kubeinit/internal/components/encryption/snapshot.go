package encryption

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
)

// valuePrefix begins an encrypted value, and is followed by the number of the key. An API server prefixes such a value with
// the provider and the key name (k8s.io/apiserver, pkg/server/options/encryptionconfig).
const valuePrefix = "k8s:enc:secretbox:v1:key"

// encryptedSecret matches a Secret in etcd's database, and captures the number of its encryption key. etcd stores the path of
// the Secret, then some numbers, and then the value.
var encryptedSecret = regexp.MustCompile(`(?s)/registry/secrets/[a-z0-9./-]+.{0,40}?` + valuePrefix + `([0-9]{1,9}):`)

// NewestKey returns the number of the newest key that has encrypted a Secret in an etcd
// snapshot, or 0. An older key in a snapshot may not be needed, because a snapshot also holds superseded revisions.
func NewestKey(snapshot io.Reader) (int, error) {
	const chunk, overlap = 1 << 20, 512 // a match is shorter than overlap, so some chunk has the whole match
	r, newest := bufio.NewReaderSize(snapshot, chunk), 0
	for {
		data, err := r.Peek(chunk)
		if err != nil && !errors.Is(err, io.EOF) {
			return 0, err
		}
		if bytes.Contains(data, []byte(valuePrefix)) {
			for _, m := range encryptedSecret.FindAllSubmatch(data, -1) {
				n, _ := strconv.Atoi(string(m[1])) // at most nine digits
				newest = max(newest, n)
			}
		}
		if err != nil { // io.EOF: this was the last chunk
			return newest, nil
		}
		if _, err := r.Discard(chunk - overlap); err != nil {
			return 0, err
		}
	}
}

// CheckKey returns an error unless text, the content of File, has the key with this number.
func CheckKey(text []byte, number int) error {
	r, err := decodeRing(text)
	if err != nil || !slices.ContainsFunc(r.Keys, func(k ringKey) bool { return k.Number == number }) {
		return fmt.Errorf("the snapshot's Secrets are encrypted with key%d, which %s does not have", number, File)
	}
	return nil
}

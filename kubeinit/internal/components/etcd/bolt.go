package etcd

import (
	"encoding/binary"
	"errors"
	"io"
)

// The file format of etcd's database (go.etcd.io/bbolt, internal/common: page.go, meta.go, bucket.go). Package bbolt
// itself can only map a plain file, and the snapshot of a backup must not reach the workstation's disk unencrypted.
//
//	page            ID (8), flags (2), element count (2), overflow pages (4), elements
//	meta page       header, magic (4), version (4), page size (4), flags (4), root page (8), 24 other bytes, transaction (8)
//	branch element  key offset (4), key size (4), child page (8)
//	leaf element    flags (4), key offset (4), key size (4), value size (4)
//	bucket          root page (8), sequence (8), and the only page itself if the root page is 0
const (
	boltMagic  = 0xED0CDAED
	boltHeader = 16 // the size of a page header, of an element and of a bucket header
	boltBranch = 1
	boltLeaf   = 2

	// Limits that no database of Kubernetes reaches: a value has at most some megabytes.
	maxBoltPage  = 256 << 20
	maxBoltDepth = 32
)

var (
	errNoDatabase = errors.New("not an etcd database")
	boltOrder     = binary.LittleEndian
)

// boltFile is a database that is being read.
type boltFile struct {
	r        io.ReaderAt
	pageSize int64
	left     int64 // the bytes that may still be read; a sound database needs each page once
}

// walkBucket calls visit for each key of a top-level bucket, in the order of the keys.
func walkBucket(db *io.SectionReader, bucket string, visit func(key, value []byte)) error {
	var first, second [72]byte
	if _, err := db.ReadAt(first[:], 0); err != nil || boltOrder.Uint32(first[16:]) != boltMagic {
		return errNoDatabase
	}
	f := &boltFile{r: db, pageSize: int64(boltOrder.Uint32(first[24:])), left: db.Size()}
	if _, err := db.ReadAt(second[:], f.pageSize); err != nil || f.pageSize < int64(len(first)) {
		return errNoDatabase
	}
	if boltOrder.Uint64(second[64:]) > boltOrder.Uint64(first[64:]) {
		first = second
	}
	var header []byte
	err := f.walk(boltOrder.Uint64(first[32:]), 0, func(key, value []byte) {
		if string(key) == bucket {
			header = value
		}
	})
	switch {
	case err != nil:
		return err
	case len(header) < boltHeader:
		return errNoDatabase
	case boltOrder.Uint64(header) == 0:
		return f.walkPage(header[boltHeader:], 0, visit)
	}
	return f.walk(boltOrder.Uint64(header), 0, visit)
}

// walk visits the keys below the page with an ID.
func (f *boltFile) walk(id uint64, depth int, visit func(key, value []byte)) error {
	var header [boltHeader]byte
	offset := int64(id) * f.pageSize
	if _, err := f.r.ReadAt(header[:], offset); err != nil {
		return errors.Join(errNoDatabase, err)
	}
	pages := int64(boltOrder.Uint32(header[12:])) + 1
	if depth > maxBoltDepth || pages > min(f.left, maxBoltPage)/f.pageSize {
		return errNoDatabase
	}
	page := make([]byte, pages*f.pageSize)
	f.left -= int64(len(page))
	if n, err := f.r.ReadAt(page, offset); n < len(page) {
		return errors.Join(errNoDatabase, err)
	}
	return f.walkPage(page, depth, visit)
}

func (f *boltFile) walkPage(page []byte, depth int, visit func(key, value []byte)) error {
	if len(page) < boltHeader || len(page) < boltHeader*(1+int(boltOrder.Uint16(page[10:]))) {
		return errNoDatabase
	}
	for i := range int(boltOrder.Uint16(page[10:])) {
		element := page[boltHeader*(1+i):]
		switch boltOrder.Uint16(page[8:]) {
		case boltBranch:
			if err := f.walk(boltOrder.Uint64(element[8:]), depth+1, visit); err != nil {
				return err
			}
		case boltLeaf:
			key := int64(boltOrder.Uint32(element[4:]))
			value := key + int64(boltOrder.Uint32(element[8:]))
			end := value + int64(boltOrder.Uint32(element[12:]))
			if end > int64(len(element)) {
				return errNoDatabase
			}
			visit(element[key:value], element[value:end])
		default:
			return errNoDatabase
		}
	}
	return nil
}

package etcd

import (
	"encoding/binary"
	"errors"
	"io"
)

// This file is a minimal reader for etcd's database, a bbolt file. Package bbolt itself can only map a plain file, and the
// snapshot of a backup must not reach the workstation's disk unencrypted.
//
// A bucket is a B+ tree of pages: branch pages point to child pages, and leaf pages hold keys and values. A page that needs
// more room continues in overflow pages. The layouts follow, with sizes in bytes (go.etcd.io/bbolt, internal/common:
// page.go, meta.go, bucket.go):
//
//	page            ID (8), flags (2), element count (2), overflow pages (4), elements
//	meta page       header, magic (4), version (4), page size (4), flags (4), root page (8), 24 other bytes, transaction (8)
//	branch element  key offset (4), key size (4), child page (8)
//	leaf element    flags (4), key offset (4), key size (4), value size (4)
//	bucket          root page (8), sequence (8), and the only page itself if the root page is 0
const (
	boltMagic  = 0xED0CDAED
	boltHeader = 16 // the size of a page header, of an element and of a bucket header
	boltBranch = 1  // the flags of a branch page
	boltLeaf   = 2  // the flags of a leaf page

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
	left     int64 // the bytes that may still be read; an intact database needs each page once, so this ends cycles of pages
}

// walkBucket calls visit for each key of a top-level bucket, in the order of the keys.
func walkBucket(db *io.SectionReader, bucket string, visit func(key, value []byte)) error {
	// Pages 0 and 1 are meta pages. The meta page of the later transaction is the current one.
	const magicAt, pageSizeAt, rootPageAt, transactionAt = 16, 24, 32, 64
	var meta, otherMeta [72]byte
	if _, err := db.ReadAt(meta[:], 0); err != nil || boltOrder.Uint32(meta[magicAt:]) != boltMagic {
		return errNoDatabase
	}
	f := &boltFile{r: db, pageSize: int64(boltOrder.Uint32(meta[pageSizeAt:])), left: db.Size()}
	if _, err := db.ReadAt(otherMeta[:], f.pageSize); err != nil || f.pageSize < int64(len(meta)) {
		return errNoDatabase
	}
	if boltOrder.Uint64(otherMeta[transactionAt:]) > boltOrder.Uint64(meta[transactionAt:]) {
		meta = otherMeta
	}
	// The tree below the root page maps the name of each top-level bucket to the bucket's header.
	var header []byte
	err := f.walk(boltOrder.Uint64(meta[rootPageAt:]), 0, func(key, value []byte) {
		if string(key) == bucket {
			header = value
		}
	})
	switch {
	case err != nil:
		return err
	case len(header) < boltHeader:
		return errNoDatabase
	case boltOrder.Uint64(header) == 0: // the bucket's only page follows its header
		return f.walkPage(header[boltHeader:], 0, visit)
	}
	return f.walk(boltOrder.Uint64(header), 0, visit)
}

// walk reads the page with an ID, with its overflow pages, and visits the keys below that page.
func (f *boltFile) walk(id uint64, depth int, visit func(key, value []byte)) error {
	var header [boltHeader]byte
	offset := int64(id) * f.pageSize
	if _, err := f.r.ReadAt(header[:], offset); err != nil {
		return errors.Join(errNoDatabase, err)
	}
	pages := int64(boltOrder.Uint32(header[12:])) + 1 // the overflow pages, and the page itself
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

// walkPage visits the keys of a leaf page, or walks the children of a branch page.
func (f *boltFile) walkPage(page []byte, depth int, visit func(key, value []byte)) error {
	if len(page) < boltHeader {
		return errNoDatabase
	}
	flags := boltOrder.Uint16(page[8:])
	count := int(boltOrder.Uint16(page[10:]))
	if len(page) < boltHeader*(1+count) {
		return errNoDatabase
	}
	for i := range count {
		element := page[boltHeader*(1+i):] // up to the end of the page, because offsets count from the element
		switch flags {
		case boltBranch:
			if err := f.walk(boltOrder.Uint64(element[8:]), depth+1, visit); err != nil {
				return err
			}
		case boltLeaf:
			keyAt := int64(boltOrder.Uint32(element[4:]))
			valueAt := keyAt + int64(boltOrder.Uint32(element[8:]))
			end := valueAt + int64(boltOrder.Uint32(element[12:]))
			if end > int64(len(element)) {
				return errNoDatabase
			}
			visit(element[keyAt:valueAt], element[valueAt:end])
		default:
			return errNoDatabase
		}
	}
	return nil
}

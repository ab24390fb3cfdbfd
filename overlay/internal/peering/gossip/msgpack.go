package gossip

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"math"
)

// errFormat means that something is not what memberlist writes.
var errFormat = errors.New("not a message of memberlist")

// The first bytes of the msgpack formats that this file uses, named as in the MessagePack specification.
// A fix format has a small length in the low bits of that byte. A byte below mpFixMap is itself a positive integer.
const (
	mpFixMap      = 0x80 // with up to 15 entries
	mpFixArray    = 0x90 // with up to 15 elements
	mpFixStr      = 0xa0 // with up to 31 bytes
	mpNil         = 0xc0
	mpFalse       = 0xc2
	mpTrue        = 0xc3
	mpBin8        = 0xc4
	mpBin16       = 0xc5
	mpBin32       = 0xc6
	mpUint8       = 0xcc // the next three formats have 2, 4 and 8 bytes
	mpUint32      = 0xce
	mpUint64      = 0xcf
	mpInt8        = 0xd0 // the next three formats have 2, 4 and 8 bytes
	mpInt64       = 0xd3
	mpStr8        = 0xd9
	mpStr16       = 0xda
	mpStr32       = 0xdb
	mpMap16       = 0xde
	mpNegativeInt = 0xe0 // each byte from here on is itself a negative integer
)

// decoder reads the subset of msgpack that memberlist's messages use: maps from names to strings, bytes, unsigned numbers
// and booleans. The input comes from peers, so the decoder limits every length and the nesting, and checks each length
// before it allocates. It keeps its first error in err, and then reads no more.
type decoder struct {
	r    byteReader
	left int // bytes that may still be read
	err  error
}

func newDecoder(b []byte) *decoder { return &decoder{r: bytes.NewReader(b), left: len(b)} }

type byteReader interface {
	io.Reader
	io.ByteReader
}

// field describes one entry of a map. value points to the variable of the entry, and is a *string, *[]byte, *uint16,
// *uint32, *int or *bool. limit is the maximum length of a string or of bytes, or the maximum value of an int.
// The other numbers are limited by their types.
type field struct {
	name  string
	value any
	limit int
}

const (
	maxFields = 16 // the entries of a map; memberlist has at most 8
	maxName   = 32 // the length of a field's name
	maxDepth  = 4  // the nesting of the value of an unknown field
)

// message reads one map into fields, and skips unknown names. It refuses a known name that occurs twice, because
// decoders disagree on which value counts.
func (d *decoder) message(fields []field) error {
	n := d.mapLen()
	if n > maxFields {
		d.fail()
	}
	var seen uint32 // bit i is set once fields[i] was read
	for range n {
		name := d.text(maxName)
		i := indexOf(fields, name)
		duplicate := i >= 0 && seen&(1<<i) != 0
		if d.err != nil || duplicate {
			d.fail()
			return d.err
		}
		if i < 0 {
			d.skip(maxDepth)
			continue
		}
		seen |= 1 << i
		d.value(fields[i])
	}
	return d.err
}

func indexOf(fields []field, name string) int {
	for i := range fields {
		if fields[i].name == name {
			return i
		}
	}
	return -1
}

// value reads the next value into the variable of f.
func (d *decoder) value(f field) {
	switch v := f.value.(type) {
	case *string:
		*v = d.text(f.limit)
	case *[]byte:
		*v = d.bytes(f.limit)
	case *uint16:
		*v = uint16(d.number(math.MaxUint16))
	case *uint32:
		*v = uint32(d.number(math.MaxUint32))
	case *int:
		*v = int(d.number(uint64(f.limit)))
	case *bool:
		*v = d.boolean()
	default:
		d.fail()
	}
}

func (d *decoder) fail() {
	if d.err == nil {
		d.err = errFormat
	}
}

func (d *decoder) byte() byte {
	if d.err != nil {
		return 0
	}
	if d.left < 1 {
		d.fail()
		return 0
	}
	b, err := d.r.ReadByte()
	if err != nil {
		d.err = err
		return 0
	}
	d.left--
	return b
}

// uint reads a big-endian number of size bytes.
func (d *decoder) uint(size int) uint64 {
	var n uint64
	for range size {
		n = n<<8 | uint64(d.byte())
	}
	return n
}

// mapLen reads the header of a map, and returns the number of its entries.
func (d *decoder) mapLen() int {
	switch b := d.byte(); {
	case b&0xf0 == mpFixMap:
		return int(b & 0x0f)
	case b == mpMap16:
		return int(d.uint(2))
	}
	d.fail()
	return 0
}

// number reads an integer in any format. It fails if the integer is negative or above limit.
func (d *decoder) number(limit uint64) uint64 {
	var n uint64
	switch b := d.byte(); {
	case b < mpFixMap:
		n = uint64(b)
	case b >= mpUint8 && b <= mpUint64:
		n = d.uint(1 << (b - mpUint8)) // 1, 2, 4 or 8 bytes
	case b >= mpInt8 && b <= mpInt64:
		size := 1 << (b - mpInt8)
		n = d.uint(size)
		if n>>(8*size-1) != 0 { // the sign bit is set
			d.fail()
		}
	default:
		d.fail()
	}
	if n > limit {
		d.fail()
	}
	return n
}

func (d *decoder) boolean() bool {
	switch d.byte() {
	case mpFalse:
		return false
	case mpTrue:
		return true
	}
	d.fail()
	return false
}

func (d *decoder) text(limit int) string { return string(d.bytes(limit)) }

// bytes reads a string or a byte slice of at most limit bytes. memberlist writes both in the old raw format.
// The msgpack value nil counts as empty.
func (d *decoder) bytes(limit int) []byte {
	b := d.byte()
	if d.err != nil || b == mpNil {
		return nil
	}
	n, ok := d.length(b)
	if !ok || n > uint64(limit) || n > uint64(d.left) {
		d.fail()
		return nil
	}
	out := make([]byte, n)
	if _, err := io.ReadFull(d.r, out); err != nil {
		d.err = err
		return nil
	}
	d.left -= int(n)
	return out
}

// length reads the length of a string or a byte slice whose first byte was b. The bool is false for other formats.
func (d *decoder) length(b byte) (uint64, bool) {
	switch {
	case b&0xe0 == mpFixStr:
		return uint64(b & 0x1f), d.err == nil
	case b == mpStr8 || b == mpBin8:
		return d.uint(1), d.err == nil
	case b == mpStr16 || b == mpBin16:
		return d.uint(2), d.err == nil
	case b == mpStr32 || b == mpBin32:
		return d.uint(4), d.err == nil
	}
	return 0, false
}

// skip discards one value that is nested at most depth levels deep. It fails for a format that the decoder does not know.
func (d *decoder) skip(depth int) {
	if depth == 0 {
		d.fail()
	}
	if d.err != nil {
		return
	}
	switch b := d.byte(); {
	case b < mpFixMap, b >= mpNegativeInt, b == mpNil, b == mpFalse, b == mpTrue: // the value has only this byte
	case b >= mpUint8 && b <= mpUint64:
		d.discard(1 << (b - mpUint8))
	case b >= mpInt8 && b <= mpInt64:
		d.discard(1 << (b - mpInt8))
	case b&0xf0 == mpFixMap:
		d.skipAll(2*int(b&0x0f), depth) // a key and a value for each entry
	case b&0xf0 == mpFixArray:
		d.skipAll(int(b&0x0f), depth)
	default:
		n, ok := d.length(b)
		if !ok {
			d.fail()
			return
		}
		d.discard(n)
	}
}

func (d *decoder) skipAll(n, depth int) {
	for range n {
		d.skip(depth - 1)
	}
}

func (d *decoder) discard(n uint64) {
	if d.err != nil || n > uint64(d.left) {
		d.fail()
		return
	}
	if _, err := io.CopyN(io.Discard, d.r, int64(n)); err != nil {
		d.err = err
	}
	d.left -= int(n)
}

// appendFields writes a map in the way that memberlist does.
func appendFields(b []byte, fields []field) []byte {
	b = append(b, mpFixMap|byte(len(fields)))
	for _, f := range fields {
		b = appendRaw(b, f.name)
		switch v := f.value.(type) {
		case *string:
			b = appendRaw(b, *v)
		case *[]byte:
			b = appendRaw(b, *v)
		case *uint16:
			b = appendNumber(b, uint32(*v))
		case *uint32:
			b = appendNumber(b, *v)
		case *int:
			b = appendNumber(b, uint32(*v))
		case *bool:
			if *v {
				b = append(b, mpTrue)
			} else {
				b = append(b, mpFalse)
			}
		}
	}
	return b
}

// appendRaw writes a string or bytes in msgpack's old raw format, which has the codes of fixstr and str 16.
func appendRaw[T string | []byte](b []byte, v T) []byte {
	if len(v) < 32 {
		b = append(b, mpFixStr|byte(len(v)))
	} else {
		b = binary.BigEndian.AppendUint16(append(b, mpStr16), uint16(len(v)))
	}
	return append(b, v...)
}

func appendNumber(b []byte, v uint32) []byte {
	if v < mpFixMap {
		return append(b, byte(v))
	}
	return binary.BigEndian.AppendUint32(append(b, mpUint32), v)
}

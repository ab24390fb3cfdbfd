package wgfast

// Types of messages, each followed by three zero bytes (paper, section 5.4).
const (
	typeInitiation = 1
	typeResponse   = 2
	typeCookie     = 3
	typeTransport  = 4
)

// Layout of the messages, all numbers little-endian (paper, sections 5.4.2, 5.4.3,
// 5.4.6 and 5.4.7). The digits are offsets.
//
//	initiation  0 type  4 sender  8 ephemeral  40 static+tag  88 timestamp+tag  116 mac1  132 mac2  148
//	response    0 type  4 sender  8 receiver  12 ephemeral    44 tag             60 mac1   76 mac2   92
//	cookie      0 type  4 receiver  8 nonce    32 cookie+tag   64
//	transport   0 type  4 receiver  8 counter  16 packet+tag
const (
	initiationSize = 148
	responseSize   = 92
	cookieSize     = 64
	headerSize     = 16 // of a transport message
	tagSize        = 16 // of Poly1305
	macSize        = 16
	// overhead of a transport message, and the size of one without a packet.
	overhead = headerSize + tagSize
)

// typeOf is the type of a message whose size fits it, 0 for all others. Whether
// the rest is right is for the keys to say.
func typeOf(b []byte) byte {
	if len(b) < overhead || b[1]|b[2]|b[3] != 0 {
		return 0
	}
	want := len(b)
	switch b[0] {
	case typeInitiation:
		want = initiationSize
	case typeResponse:
		want = responseSize
	case typeCookie:
		want = cookieSize
	case typeTransport:
	default:
		return 0
	}
	if len(b) != want {
		return 0
	}
	return b[0]
}

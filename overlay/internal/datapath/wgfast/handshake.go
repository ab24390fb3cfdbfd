package wgfast

import (
	"encoding/binary"
	"errors"

	"golang.zx2c4.com/wireguard/tai64n"
)

// identity is our static key pair.
type identity struct{ private, public Key }

func newIdentity(private Key) (identity, error) {
	public, err := publicOf(&private)
	return identity{private, public}, err
}

// relation is what we and a peer share for as long as we know each other.
type relation struct {
	public    Key // of the peer
	shared    Key // of both static keys
	preshared Key // zero if there is none (paper, section 5.2)
}

func (id *identity) relate(public, preshared Key) (relation, error) {
	shared, err := agree(&id.private, public[:])
	return relation{public, shared, preshared}, err
}

// transportKeys are what a handshake is for (paper, section 5.4.5).
type transportKeys struct{ send, receive Key }

// opening is what the initiator keeps until the response comes.
type opening struct {
	state     symmetric
	ephemeral Key // private
	sender    uint32
}

func (o *opening) erase() {
	o.state.erase()
	o.ephemeral = Key{}
}

// initiate writes the first message to a peer, without its MACs (paper, section
// 5.4.2).
func (id *identity) initiate(to *relation, sender uint32, now tai64n.Timestamp) ([]byte, *opening, error) {
	private, public, err := newPrivate()
	if err != nil {
		return nil, nil, err
	}
	o := &opening{state: newSymmetric(&to.public), ephemeral: private, sender: sender}
	b := make([]byte, 0, initiationSize)
	b = append(b, typeInitiation, 0, 0, 0)
	b = binary.LittleEndian.AppendUint32(b, sender)
	b = append(b, public[:]...)
	o.state.mixKey(public[:])
	o.state.mixHash(public[:])
	shared, err := agree(&private, to.public[:])
	if err != nil {
		return nil, nil, err
	}
	key := o.state.mixKeyed(shared[:])
	b = append(b, o.state.seal(&key, id.public[:])...)
	key = o.state.mixKeyed(to.shared[:])
	b = append(b, o.state.seal(&key, now[:])...)
	return b[:initiationSize], o, nil
}

// initiator is the sender of an incoming handshake initiation.
type initiator struct {
	public    Key // static; proved by vouched
	state     symmetric
	ephemeral Key
	sender    uint32
	timestamp []byte // encrypted
}

// consumeInitiation decrypts the sender of an initiation.
func (id *identity) consumeInitiation(b []byte) (*initiator, bool) {
	c := &initiator{state: newSymmetric(&id.public), sender: binary.LittleEndian.Uint32(b[4:]), ephemeral: Key(b[8:40]), timestamp: b[88:116]}
	c.state.mixKey(c.ephemeral[:])
	c.state.mixHash(c.ephemeral[:])
	shared, err := agree(&id.private, c.ephemeral[:])
	if err != nil {
		return nil, false
	}
	key := c.state.mixKeyed(shared[:])
	static, ok := c.state.open(&key, b[40:88])
	if !ok {
		return nil, false
	}
	c.public = Key(static)
	return c, true
}

// vouched reports whether a caller has the private key of the peer that it says
// it is, and when it called. It may be a recording.
func (c *initiator) vouched(as *relation) (at tai64n.Timestamp, ok bool) {
	key := c.state.mixKeyed(as.shared[:])
	b, ok := c.state.open(&key, c.timestamp)
	if !ok {
		return at, false
	}
	return tai64n.Timestamp(b), true
}

// respond writes the second message, without its MACs, and gives the keys (paper,
// section 5.4.3).
func (c *initiator) respond(to *relation, sender uint32) ([]byte, transportKeys, error) {
	private, public, err := newPrivate()
	if err != nil {
		return nil, transportKeys{}, err
	}
	b := make([]byte, 0, responseSize)
	b = append(b, typeResponse, 0, 0, 0)
	b = binary.LittleEndian.AppendUint32(b, sender)
	b = binary.LittleEndian.AppendUint32(b, c.sender)
	b = append(b, public[:]...)
	s := &c.state
	defer s.erase()
	s.mixKey(public[:])
	s.mixHash(public[:])
	for _, theirs := range []*Key{&c.ephemeral, &to.public} {
		shared, err := agree(&private, theirs[:])
		if err != nil {
			return nil, transportKeys{}, err
		}
		s.mixKey(shared[:])
	}
	key := s.mixPreshared(&to.preshared)
	b = append(b, s.seal(&key, nil)...)
	var keys transportKeys
	keys.receive, keys.send = kdf2(&s.chain, nil)
	return b[:responseSize], keys, nil
}

var errResponse = errors.New("the response is not from the peer")

// finish reads the response to an opening, which stays as it is: a false response
// must not end a handshake.
func (o *opening) finish(id *identity, to *relation, b []byte) (transportKeys, error) {
	s := o.state
	defer s.erase()
	ephemeral := b[12:44]
	s.mixKey(ephemeral)
	s.mixHash(ephemeral)
	for _, ours := range []*Key{&o.ephemeral, &id.private} {
		shared, err := agree(ours, ephemeral)
		if err != nil {
			return transportKeys{}, err
		}
		s.mixKey(shared[:])
	}
	key := s.mixPreshared(&to.preshared)
	if _, ok := s.open(&key, b[44:60]); !ok {
		return transportKeys{}, errResponse
	}
	var keys transportKeys
	keys.send, keys.receive = kdf2(&s.chain, nil)
	return keys, nil
}

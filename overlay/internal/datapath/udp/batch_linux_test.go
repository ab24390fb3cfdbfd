package udp

import (
	"bytes"
	cryptorand "crypto/rand"
	"math/rand/v2"
	"net/netip"
	"testing"
)

// randomDatagrams returns the datagrams of one GSO message. Most of them begin like transport messages.
func randomDatagrams() [][]byte {
	datagrams := make([][]byte, 1+rand.N(20))
	size := 1 + rand.N(1400)
	for i := range datagrams {
		datagrams[i] = make([]byte, size)
		_, _ = cryptorand.Read(datagrams[i]) // never fails
		if rand.N(8) > 0 {
			datagrams[i][0] = typeTransport
		}
	}
	return datagrams
}

func TestDatagramsOfABatchSurviveTheReadsOfOtherBatches(t *testing.T) {
	const bufferSize = 2000
	bind := New()
	receivers, port, err := bind.Open(0)
	if err != nil {
		t.Fatal(err)
	}
	defer bind.Close()
	self := EndpointOf(netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), port))
	var batches []*Batch
	for _, size := range []int{1, 8, 30, batchSize, WholeRead} {
		bufs, _, _ := memory(size, bufferSize)
		batches = append(batches, NewBatch(bufs))
	}
	var inSocket [][]byte
	held := make(map[*Batch][][]byte)
	uncopied := 0
	for range 2000 {
		for least := 1 + rand.N(50); len(inSocket) < least; {
			datagrams := randomDatagrams()
			if err := bind.Send(datagrams, self); err != nil {
				t.Fatal(err)
			}
			inSocket = append(inSocket, datagrams...)
		}
		reading := batches[rand.N(len(batches))]
		count, err := reading.Receive(receivers[0])
		if err != nil {
			t.Fatal(err)
		}
		held[reading] = inSocket[:count]
		inSocket = inSocket[count:]
		for batch, datagrams := range held {
			for i, want := range datagrams {
				switch got, _ := batch.Datagram(i); {
				case !bytes.Equal(got, want):
					t.Fatalf("datagram %d in the batch of %d is %x, want %x", i, batch.Size(), got, want)
				case cap(got) >= bufferSize:
				case !IsTransport(got[0]):
					t.Fatalf("a datagram of type %d has no room for a reassembly", got[0])
				default:
					uncopied++
				}
			}
		}
	}
	if uncopied == 0 {
		t.Error("all datagrams were copied")
	}
}

func TestWholeReadTakesAllFullMessagesOfARead(t *testing.T) {
	const datagramSize = 1452 // for an MTU of 1420
	bind := New()
	receivers, port, err := bind.Open(0)
	if err != nil {
		t.Fatal(err)
	}
	defer bind.Close()
	message, _, _ := memory(maxPayload/datagramSize, datagramSize)
	for _, datagram := range message {
		datagram[0] = typeTransport
	}
	const messages = readBytes / maxPayload
	for range messages {
		if err := bind.Send(message, EndpointOf(netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), port))); err != nil {
			t.Fatal(err)
		}
	}
	bufs, _, _ := memory(WholeRead, 2*datagramSize)
	if count, err := NewBatch(bufs).Receive(receivers[0]); err != nil || count != messages*len(message) {
		t.Errorf("the batch has %d datagrams (%v), want %d", count, err, messages*len(message))
	}
}

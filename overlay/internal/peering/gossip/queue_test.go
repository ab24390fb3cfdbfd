package gossip

import (
	"slices"
	"testing"
	"time"
)

// packets takes n packets with room for one message of three letters each.
func packets(q *queue, n, limit int, now time.Time) (sent []string) {
	for range n {
		for _, m := range q.take(3+broadcastOverhead, always(limit), now) {
			sent = append(sent, string(m))
		}
	}
	return sent
}

func TestQueueSendsNewestAndLeastSentFirst(t *testing.T) {
	var q queue
	now := time.Now()
	q.add("a", []byte("old"))
	q.add("b", []byte("two"))
	if got, want := packets(&q, 1, 3, now), []string{"two"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	q.add("c", []byte("new"))
	if got, want := packets(&q, 2, 3, now), []string{"new", "old"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	rest := packets(&q, 20, 3, now)
	slices.Sort(rest)
	if want := []string{"new", "new", "old", "old", "two", "two"}; !slices.Equal(rest, want) {
		t.Errorf("each three times: got %v after that, want %v", rest, want)
	}
}

func TestQueueFillsPacketsWithWhatFits(t *testing.T) {
	var q queue
	q.add("s", []byte("small"))
	q.add("l", make([]byte, 1000))
	q.add("l2", make([]byte, 1001))
	if got := q.take(1010, always(9), time.Now()); len(got) != 1 || len(got[0]) != 1001 {
		t.Errorf("got %d messages, want the newest alone", len(got))
	}
	if got := q.take(1011, always(9), time.Now()); len(got) != 2 || len(got[0]) != 1000 || string(got[1]) != "small" {
		t.Errorf("got %d messages, want the large one and the small one", len(got))
	}
	for i := range 2 * maxMessages {
		q.add(string(rune('A'+i)), []byte("x"))
	}
	if got := len(q.take(MaxPacket, always(9), time.Now())); got != maxMessages {
		t.Errorf("%d messages in a packet, want %d", got, maxMessages)
	}
}

// Time runs from the first packet: who is alone keeps what it has to say.
func TestQueueForgetsWhatWasSentLongAgo(t *testing.T) {
	var q queue
	now := time.Now()
	q.add("a", []byte("old"))
	now = now.Add(time.Hour)
	if got := packets(&q, 1, 99, now); len(got) != 1 {
		t.Errorf("got %v, want what nobody has been told yet", got)
	}
	if got := packets(&q, 3, 99, now.Add(broadcastLife)); len(got) != 3 {
		t.Errorf("got %v, want a message for %v", got, broadcastLife)
	}
	q.add("b", []byte("new"))
	if got := packets(&q, 3, 99, now.Add(broadcastLife+1)); !slices.Equal(got, []string{"new", "new", "new"}) {
		t.Errorf("got %v, want the new message alone", got)
	}
}

func TestQueueForgetsWhatNewerMessagesKeepWaiting(t *testing.T) {
	var q queue
	now := time.Now()
	q.add("a", []byte("old"))
	for end := now.Add(longestWait + time.Second); !now.After(end); now = now.Add(time.Second) {
		q.add("b", []byte("new"))
		packets(&q, 1, 1, now)
	}
	if got := packets(&q, 1, 1, now); len(got) > 0 {
		t.Errorf("got %v, want nothing", got)
	}
}

// always is a limit of copies for any length.
func always(copies int) func(int) int { return func(int) int { return copies } }

func TestLongMessagesGetFewerCopies(t *testing.T) {
	const revocation, record = 400, 800
	for members, want := range map[int][2]int{8: {6, 6}, 32: {12, 8}, 100: {18, 10}, 717: {18, 12}} {
		multiplier := defaultTuning.Retransmit
		got := [2]int{retransmitLimit(multiplier, members, revocation), retransmitLimit(multiplier, members, record)}
		if got != want {
			t.Errorf("%d members: got %v copies, want %v", members, got, want)
		}
	}
}

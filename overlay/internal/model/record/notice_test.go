package record

import (
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

func TestNoticeIsASuspicionAboutNoGateway(t *testing.T) {
	notice := Notice{ID: trust.GatewayID{1, 15: 2}, Order: Order{Generation: 3, Sequence: MaxSequence}}
	raw, err := notice.Encode()
	if got, ok := DecodeNotice(raw); err != nil || !ok || got != notice {
		t.Errorf("got %+v, %t, %v, want %+v", got, ok, err, notice)
	}
	if suspect, err := trust.DecodeSuspicion(raw); err != nil || suspect != (trust.GatewayID{}) {
		t.Errorf("an older release reads a suspicion about %v: %v", suspect, err)
	}
	suspicion, err := trust.EncodeSuspicion(notice.ID)
	if _, ok := DecodeNotice(suspicion); ok || err != nil {
		t.Errorf("a suspicion is a notice: %t, %v", ok, err)
	}
}

func FuzzDecodeNotice(f *testing.F) {
	raw, _ := Notice{ID: trust.GatewayID{1}, Order: Order{Generation: 1, Sequence: 2}}.Encode()
	f.Add(raw)
	f.Add(raw[:len(raw)-1])
	f.Fuzz(func(t *testing.T, raw []byte) {
		if notice, ok := DecodeNotice(raw); ok {
			encoded, err := notice.Encode()
			if again, _ := DecodeNotice(encoded); again != notice {
				t.Errorf("%+v is read back as %+v: %v", notice, again, err)
			}
		}
	})
}

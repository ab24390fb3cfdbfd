package trust

import (
	"errors"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

func mustSuspect(t testing.TB, gateway GatewayID) []byte {
	t.Helper()
	raw, err := EncodeSuspicion(gateway)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func TestSuspicionIsRefused(t *testing.T) {
	good := fieldsOf(mustSuspect(t, GatewayID{1}))
	for name, fields := range map[string][]field{
		"no gateway":             with(good, 0x8001, nil),
		"half a gateway ID":      with(good, 0x8001, make([]byte, 8)),
		"two gateways":           with(good, 0x8001, make([]byte, 32)),
		"unknown critical field": with(good, 0x8002, []byte{1}),
	} {
		if id, err := DecodeSuspicion(object(t, wire.Suspicion, MeshID{}, fields)); !errors.Is(err, ErrFormat) || id != (GatewayID{}) {
			t.Errorf("%s: got %v, %v, want %v", name, id, err, ErrFormat)
		}
	}
}

func FuzzDecodeSuspicion(f *testing.F) {
	raw := mustSuspect(f, GatewayID{1, 2})
	f.Add(raw)
	f.Add(raw[:9])
	f.Fuzz(func(t *testing.T, raw []byte) {
		if id, err := DecodeSuspicion(raw); err == nil {
			mustBeCanonical(t, raw, mustSuspect(t, id))
		}
	})
}

package wgfast

import (
	"testing"
	"testing/synctest"
)

func TestHandshakesThatCrossNeedNoRetry(t *testing.T) {
	inBubble(t, func(t *testing.T, p *network, a, b *host) {
		lead := func(to map[testEndpoint]*testBind) {
			synctest.Wait()
			p.mu.Lock()
			defer p.mu.Unlock()
			p.binds = to
		}
		binds := p.binds
		lead(nil)
		a.send(b)
		b.send(a)
		for range 3 { // initiations, responses, packets: each pair crosses
			synctest.Wait()
			for _, l := range p.took() {
				binds[l.to].in <- l
			}
		}
		lead(binds)
		for _, l := range p.took() {
			p.deliver(l)
		}
		if there, back := b.arrived(), a.arrived(); there != 1 || back != 1 {
			t.Errorf("%d and %d packets arrived, want one each", there, back)
		}
	})
}

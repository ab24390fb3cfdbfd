package announce

// LeftRecord signs the last record of an ephemeral member. Peers that receive the record drop the member at once.
// The member's next run, if there is one, supersedes the record. Call LeftRecord after Run has ended.
func (p *Publisher) LeftRecord() (_ []byte, err error) {
	r := p.Draft()
	r.Left = true
	r.Endpoints, r.Routes = nil, nil
	p.mu.Lock()
	r.Sequence, err = p.cfg.Sequence.Take(r.Chain.Certificate.Generation)
	p.mu.Unlock()
	if err != nil {
		return nil, err
	}
	return r.Sign(p.cfg.Self.Mesh, p.cfg.Self.Keys.Identity)
}

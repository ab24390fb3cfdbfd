package announce

// LeftRecord signs the last record of an ephemeral member, on which peers drop it at once. The next run, if there is
// one, supersedes it. Call it after Run has ended.
func (p *Publisher) LeftRecord() (_ []byte, err error) {
	r := p.Draft()
	r.Left, r.Endpoints, r.Routes = true, nil, nil
	p.mu.Lock()
	r.Sequence, err = p.cfg.Sequence.Take(r.Chain.Certificate.Generation)
	p.mu.Unlock()
	if err != nil {
		return nil, err
	}
	return r.Sign(p.cfg.Self.Mesh, p.cfg.Self.Keys.Identity)
}

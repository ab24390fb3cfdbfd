package fw

import "errors"

// optionalFeatures has what the log says when the kernel lacks a feature.
var optionalFeatures = map[features]string{
	featureNAT:       "source addresses are not translated; that needs the module nft_chain_nat of Linux 5.2",
	featureLog:       "dropped sources and denials are not reported; that needs the modules nft_log and nft_limit",
	featureReject:    "unannounced sources get no ICMP error; that needs the module nft_reject_inet",
	featureConntrack: "connections are not tracked, so an ACL cannot be enforced; that needs the module nft_ct",
}

// install sets the table, without the optional features that the kernel lacks. The kernel does not name such a feature,
// so install tries each set of features. In ascending order, a set comes before every set that contains it.
func (f *Firewall) install(d Desired, others translation) (err error) {
	for missing := range features(allFeatures + 1) {
		if !missing.has(f.missing) {
			continue
		}
		without := d
		if without.missing = missing; missing.has(featureLog) {
			without.logGroup = 0
		}
		chains := f.chains(without, others)
		want := comments(without, chains)
		if err = f.set(chains, want); errors.Is(err, errors.ErrUnsupported) {
			continue
		} else if err != nil {
			return err
		}
		for feature, notice := range optionalFeatures {
			if missing.has(feature) && !f.missing.has(feature) {
				f.log.Info("the kernel lacks an nftables feature", "effect", notice)
			}
		}
		f.drops.setRules(without.digest())
		f.missing, f.drops.group, f.rejected.read = missing, without.logGroup, 0
		f.made, f.hits = want, newHitCounters(without)
		f.installed++
		f.log.Info("firewall table set", "table", f.table, "rules", len(want))
		return nil
	}
	return err
}

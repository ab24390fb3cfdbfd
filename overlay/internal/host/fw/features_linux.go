package fw

import "errors"

// optionalFeatures has the log message for each feature that the kernel may lack.
var optionalFeatures = map[features]string{
	featureNAT:       "source addresses are not translated; that needs the module nft_chain_nat of Linux 5.2",
	featureLog:       "dropped sources and denials are not reported; that needs the modules nft_log and nft_limit",
	featureReject:    "unannounced sources get no ICMP error; that needs the module nft_reject_inet",
	featureLabels:    "every packet meets the rules of the ACL, which takes CPU time; a cache needs conntrack labels and zones",
	featureConntrack: "connections are not tracked, so an ACL cannot be enforced; that needs the module nft_ct",
}

// install replaces the main table, without the optional features that the kernel lacks. The kernel's error does not name
// the missing feature, so install tries to leave out each set of features until the table loads. It tries the bit masks
// in ascending order, in which a set comes before every set that contains it, and so leaves out no more than necessary.
func (f *Firewall) install(d Desired, foreign foreignNAT) (err error) {
	for missing := range features(allFeatures + 1) {
		if !missing.has(f.missing) { // this attempt would use a feature that the kernel has refused before
			continue
		}
		without := d.without(missing)
		chains := f.chains(without, foreign)
		want := contentOf(without, chains)
		err = f.replaceTable(chains, want)
		if errors.Is(err, errors.ErrUnsupported) {
			continue
		}
		if err != nil {
			return err
		}
		for feature, notice := range optionalFeatures {
			if missing.has(feature) && !f.missing.has(feature) {
				f.log.Info("the kernel lacks an nftables feature", "effect", notice)
			}
		}
		f.drops.setRules(without.sourcesDigest())
		f.missing = missing
		f.drops.group = without.logGroup
		f.rejected.read = 0
		f.content = want
		f.ruleComments = want.comments()
		f.committedMain(chains)
		f.hits = newHitCounters(without)
		f.notInternet = d.notInternet()
		f.installed++
		f.log.Info("firewall table set", "table", f.table, "rules", len(f.ruleComments))
		return nil
	}
	return err
}

// without returns d for a kernel that lacks some features.
func (d Desired) without(missing features) Desired {
	d.missing = missing
	if missing.has(featureLog) {
		d.logGroup = 0
	}
	if missing.has(featureLabels) {
		d.generation = generation{}
	}
	return d
}

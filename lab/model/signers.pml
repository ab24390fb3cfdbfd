/*
 * The succession of an organisation's signers (docs/decisions/0016-organisation-document.md). check.sh runs this model.
 *
 * Gateway n has issuing key n. Gateways 0 and 1 are signers at first, and gateway 2 can become a signer. A thief has a copy of
 * key 0, and the root CA has made key 3. Both can hand anything that they sign to any gateway. Any gateway can fetch from any other
 * at any time, or never, which covers all partitions. One gateway can be restored to the first document.
 *
 *   model        code in overlay/internal
 *   admits       trust.SignerList.Admit, with trustdb.SignerLists.trustsOutsider for a list that has signers
 *   merge        trust.SignerList.Merge, trustdb.signerLog.with
 *   fetch        trustdb.SignerLists.Offer, acl.Service.update
 *   offerPolicy  policydb.Store.accept, policydb.Store.Disowned
 *   revoke       acl.Service.RevokeIssuer
 *   nextPolicy   acl.Service.replace, acl.Service.signAgain
 *
 * Left out: the first document, policySigners, a new root CA key, certificates, and other organisations.
 */
#define GATEWAYS 3
#define STOLEN 0
#define ROOT 3
#define FIRST_SIGNERS 3 /* keys 0 and 1 */
#ifndef CHANGES
#define CHANGES 4 /* commands, forgeries and restores in one run */
#endif

#define only(key) (1 << (key))
#define has(set, key) ((((set) >> (key)) & 1) == 1)
#define signs(n, key) (has(signers[n], key) && !has(revoked[n], key))
#define property(name, holds) assert(holds)

/* A policy is its time and its key, and a higher value is later. */
#define policyOf(time, key) (4 * (time) + (key))
#define timeOf(p) ((p) / 4)
#define keyOf(p) ((p) % 4)
#define FAR_FUTURE 40

/* A version of the signer list is its key and two sets of keys. */
#define versionOf(key, listed, gone) (((key) << 8) | ((listed) << 4) | (gone))
#define authorOf(v) ((v) >> 8)
#define signersOf(v) (((v) >> 4) & 15)
#define revokedOf(v) ((v) & 15)

#ifdef MISTAKE_REVOKED_KEY_STAYS_A_SIGNER
#define admits(n, key) has(signers[n], key)
#else
#define admits(n, key) signs(n, key)
#endif

#ifdef MISTAKE_LATEST_POLICY_ALWAYS_WINS
#define disowned(n) false
#else
#define disowned(n) (!signs(n, keyOf(policy[n])))
#endif

#define nextPolicy(n) policyOf((disowned(n) && timeOf(policy[n]) >= FAR_FUTURE -> 0 : timeOf(policy[n])) + 1, n)

byte signers[GATEWAYS] = FIRST_SIGNERS;
byte revoked[GATEWAYS];
byte policy[GATEWAYS];
short versions[GATEWAYS * CHANGES]; /* those of each gateway, in the order of their acceptance */
byte stored[GATEWAYS];
byte changes;
bool restored;

hidden byte i, j, a, b, pass, gone, before, raced;
hidden short version;

inline merge(n) {
	if
	:: (signersOf(version) & ~signers[n]) != 0 || (revokedOf(version) & ~revoked[n]) != 0 ->
		property(a revoked key changes no signer list, !has(revoked[n], authorOf(version)));
		before = revoked[n];
#ifdef MISTAKE_LAST_VERSION_REPLACES_THE_LIST
		signers[n] = signersOf(version);
		revoked[n] = revokedOf(version);
#else
		signers[n] = signers[n] | signersOf(version);
		revoked[n] = revoked[n] | revokedOf(version);
#endif
		property(no version undoes a revocation, (before & ~revoked[n]) == 0);
		property(the root CA becomes no signer, !has(signers[n], ROOT));
		if
		:: stored[n] < CHANGES -> versions[n * CHANGES + stored[n]] = version; stored[n]++
		:: else /* only with a seeded mistake */
		fi
	:: else
	fi
}

inline offerVersion(n, offered) {
	version = offered;
	if
	:: admits(n, authorOf(version)) -> merge(n)
	:: else
	fi
}

inline offerPolicy(n, offered) {
	if
	:: admits(n, keyOf(offered)) && (offered > policy[n] || disowned(n)) ->
		policy[n] = offered;
		property(neither a revoked key nor the root CA sets a policy, !has(revoked[n] | only(ROOT), keyOf(policy[n])))
	:: else
	fi
}

inline fetch(n, peer) {
	for (i : 0 .. stored[peer] - 1) {
		offerVersion(n, versions[peer * CHANGES + i])
	}
	offerPolicy(n, policy[peer])
}

inline revoke(n, key) {
	offerVersion(n, versionOf(n, signers[n], revoked[n] | only(key)));
	if
	:: !signs(n, keyOf(policy[n])) -> policy[n] = nextPolicy(n)
	:: else
	fi
}

/* raced says that a gateway has a version of a key which a revocation of that key does not include: the key has signed first. */
inline findRace() {
	raced = false;
#ifndef LIMIT_A_THIEF_SIGNS_FIRST
	for (i : 0 .. GATEWAYS * CHANGES - 1) {
		for (j : 0 .. GATEWAYS * CHANGES - 1) {
			raced = raced || has(revokedOf(versions[j]), authorOf(versions[i])) && (versions[i] & ~versions[j] & 255) != 0
		}
	}
#endif
	skip
}

/* heal connects the gateways that no gateway has revoked, until they have nothing new for each other. */
inline heal() {
	gone = revoked[0] | revoked[1] | revoked[2];
#ifdef LIMIT_A_THIEF_SIGNS_FIRST
	gone = gone & only(STOLEN);
#endif
	for (pass : 1 .. 2) {
		for (a : 0 .. GATEWAYS - 1) {
			for (b : 0 .. GATEWAYS - 1) {
				if
				:: a != b && !has(gone, a) && !has(gone, b) -> fetch(a, b)
				:: else
				fi
			}
		}
	}
	skip
}

inline checkConvergence() {
	for (a : 0 .. GATEWAYS - 1) {
		for (b : 0 .. GATEWAYS - 1) {
			if
			:: !raced && !has(gone, a) && !has(gone, b) ->
				property(all members converge on one signer list, signers[a] == signers[b] && revoked[a] == revoked[b]);
				property(all members converge on one policy if any has that of a signer, policy[a] == policy[b] || !signs(a, keyOf(policy[a])))
			:: else
			fi
		}
	}
	skip
}

#define mayChange (changes < CHANGES)

/* The steps of gateway n that concern another gateway or its key. */
#define stepsWith(n, other) \
	:: d_step { fetch(n, other) } \
	:: d_step { mayChange && signs(n, n) && !has(signers[n], other) -> changes++; offerVersion(n, versionOf(n, signers[n] | only(other), revoked[n])) } \
	:: d_step { mayChange && signs(n, n) && !has(revoked[n], other) -> changes++; revoke(n, other) }

#define forge(n, forged) :: d_step { mayChange -> changes++; offerVersion(n, forged) }

#define stepsOf(n) \
	:: d_step { mayChange && signs(n, n) -> changes++; policy[n] = nextPolicy(n) } \
	:: d_step { mayChange -> changes++; offerPolicy(n, policyOf(FAR_FUTURE, STOLEN)) } \
	:: d_step { offerPolicy(n, policyOf(FAR_FUTURE, ROOT)) } \
	:: d_step { offerVersion(n, versionOf(ROOT, only(ROOT), FIRST_SIGNERS)) } \
	forge(n, versionOf(STOLEN, FIRST_SIGNERS | only(2), 0)) \
	forge(n, versionOf(STOLEN, FIRST_SIGNERS, only(1))) \
	forge(n, versionOf(STOLEN, FIRST_SIGNERS, only(2))) \
	:: d_step { mayChange && !restored -> changes++; restore(n) }

inline restore(n) {
	restored = true;
	for (i : 0 .. CHANGES - 1) {
		versions[n * CHANGES + i] = 0
	}
	stored[n] = 0;
	signers[n] = FIRST_SIGNERS;
	revoked[n] = 0;
	policy[n] = 0
}

init {
	do
	stepsOf(0) stepsWith(0, 1) stepsWith(0, 2)
	stepsOf(1) stepsWith(1, 0) stepsWith(1, 2)
	stepsOf(2) stepsWith(2, 0) stepsWith(2, 1)
	:: d_step { findRace(); heal(); checkConvergence() }; skip; goto healed
	od;
healed:
	skip
}

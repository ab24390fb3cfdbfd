package bugreport

import (
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// anonymiser replaces names and addresses by pseudonyms. The same original always gets the same pseudonym, so that the
// reader of a report can still follow a gateway or a route through all files.
//
// Names cannot be recognised by their form, so they are collected beforehand, and a site "berlin" becomes, say, "site-2".
// Addresses and domain names are recognised by their form. An IP address becomes another address of the same kind, and a
// domain name becomes, say, "dns-3.example".
type anonymiser struct {
	names names             // the pseudonym of each collected name and ID, by the original in lower case
	key   [32]byte          // the HMAC key from which the pseudonyms of IP and MAC addresses are derived
	hosts map[string]string // the pseudonyms of the addresses, prefixes and domain names that were seen so far
}

// token matches the pieces of text that may need a pseudonym, with one alternative in each line: a MAC address and the
// character after it, a possible IPv6 address or prefix, a possible IPv4 address or prefix, a site with a numeric name,
// and a word. A single pass replaces all of them, so that a pseudonym is never taken for an original.
var token = regexp.MustCompile(`\b(?:[[:xdigit:]]{2}:){5}[[:xdigit:]]{2}(?:[^:\w]|$)` +
	`|(?:\b[[:xdigit:]]{1,4}|\B)(?::[[:xdigit:]]{0,4}){2,7}(?:(?:\.\d+){3})?(?:/\d{1,3}\b)?` +
	`|\b\d{1,3}(?:\.\d{1,3}){3}\b(?:/\d{1,2}\b)?` +
	`|\bsites?[ =:]+\d+\b` +
	`|[[:alnum:]](?:[\w.-]*[[:alnum:]])?`)

var (
	macAddress  = regexp.MustCompile(`(?i)^(?:[0-9a-f]{2}:){5}[0-9a-f]{2}(?:[^:\w]|$)`)
	numericSite = regexp.MustCompile(`(?i)^(sites?[ =:]+)(\d+)$`)
	domainName  = regexp.MustCompile(`(?i)^(?:[a-z0-9-]+\.)+([a-z]{2,})$`)
	ipv4Within  = regexp.MustCompile(`\d{1,3}(?:\.\d{1,3}){3}`)
)

// fileTypes are the extensions of file names, which would otherwise look like domain names.
var fileTypes = strings.Fields("crt d delegation expired go gz journal json key ledger log md pem service sock time txt yaml")

// anonymise replaces all names and addresses in a text.
func (a anonymiser) anonymise(text string) string {
	// A JSON value may be exactly one name. In that case, even a name that is a number is replaced.
	if pseudonym := a.names[text]; pseudonym != "" {
		return pseudonym
	}
	return token.ReplaceAllStringFunc(text, a.replaceToken)
}

// replaceToken returns the replacement for one match of token.
func (a anonymiser) replaceToken(t string) string {
	if macAddress.MatchString(t) {
		const macLength = 17
		return a.mac(strings.ToLower(t[:macLength])) + t[macLength:] // the match includes the character after the address
	}
	// A number counts as a name only after the word "site". m[1] is that word with its separator, and m[2] is the number.
	if m := numericSite.FindStringSubmatch(t); m != nil && a.names[m[2]] != "" {
		return m[1] + a.names[m[2]]
	}
	// The match of an IPv6 address may include a colon of the surrounding text, as in "at 2001:db8::1: no route".
	bare := strings.TrimSuffix(t, ":")
	for _, candidate := range []string{t, bare, strings.TrimPrefix(bare, ":")} {
		if pseudonym, ok := a.prefix(candidate); ok {
			return strings.Replace(t, candidate, pseudonym, 1)
		}
	}
	// The token is a word, which may contain IPv4 addresses.
	word := ipv4Within.ReplaceAllStringFunc(t, func(addr string) string {
		pseudonym, _ := a.prefix(addr) // text that is not an address comes back unchanged
		return pseudonym
	})
	return a.word(word)
}

// word replaces a word that is a name, an ID or a domain name. In any other word, it replaces the names that are parts
// of that word.
func (a anonymiser) word(w string) string {
	lower := strings.ToLower(w)
	if isNumeric := strings.Trim(w, "0123456789.:") == ""; isNumeric {
		return w
	}
	if pseudonym := a.names[lower]; pseudonym != "" {
		return pseudonym
	}
	if pseudonym := a.names.idOf(lower); pseudonym != "" { // the word is a shortened ID
		return pseudonym
	}
	if isDomainName(lower) {
		if a.hosts[lower] == "" {
			a.hosts[lower] = fmt.Sprintf("dns-%d.example", len(a.hosts))
		}
		return a.hosts[lower]
	}
	return a.replaceParts(w, lower)
}

// isDomainName reports whether a word in lower case looks like a domain name, and is neither a file name nor a sysctl.
func isDomainName(word string) bool {
	m := domainName.FindStringSubmatch(word)
	return m != nil && !slices.Contains(fileTypes, m[1]) && !strings.HasPrefix(word, "net.ipv")
}

// replaceParts replaces the names within a longer word, such as the name of an interface, a chain or a file. lower is w
// in lower case. The separators of partEnd divide the word into parts, and a name may span several parts. At the start
// of each part, the longest name wins. Numbers stay, because they are more often dates and ports than names of sites.
//
// For example, with the names "new" and "new-york", the word "openvpn-new-york.time" gets the pseudonym of "new-york".
func (a anonymiser) replaceParts(w, lower string) string {
	var b strings.Builder
	for start := 0; start < len(w); {
		end := partEnd(w, start)
		replacement := w[start:end]
		// The candidate grows by one part at a time, and each longer match replaces the previous match.
		for candidateEnd := end; candidateEnd <= min(len(w), start+maxName); candidateEnd = partEnd(w, candidateEnd+1) {
			candidate := lower[start:candidateEnd]
			isNumber := strings.Trim(candidate, "0123456789") == ""
			if pseudonym := a.names[candidate]; pseudonym != "" && !isNumber {
				end, replacement = candidateEnd, pseudonym
			}
			if candidateEnd == len(w) {
				break
			}
		}
		separator := w[end:min(end+1, len(w))] // empty at the end of the word
		b.WriteString(replacement + separator)
		start = end + 1
	}
	return b.String()
}

// maxName is the length of the longest name of a gateway.
const maxName = 64

// partEnd returns the index of the first separator at or after from, or the length of the word if there is none.
func partEnd(w string, from int) int {
	if i := strings.IndexAny(w[from:], "._-"); i >= 0 {
		return from + i
	}
	return len(w)
}

// mac returns a locally administered MAC address as the pseudonym of addr. The zero and the broadcast address stay.
func (a anonymiser) mac(addr string) string {
	if addr == "00:00:00:00:00:00" || addr == "ff:ff:ff:ff:ff:ff" {
		return addr
	}
	sum := a.hash([]byte(addr))
	return fmt.Sprintf("02:%02x:%02x:%02x:%02x:%02x", sum[0], sum[1], sum[2], sum[3], sum[4])
}

func (a anonymiser) hash(b []byte) []byte {
	h := hmac.New(sha256.New, a.key[:])
	h.Write(b)
	return h.Sum(nil)
}

// prefix returns the pseudonym of an address or a prefix. It returns any other text unchanged, with false.
func (a anonymiser) prefix(text string) (pseudonym string, ok bool) {
	if pseudonym, ok := a.hosts[text]; ok {
		return pseudonym, true
	}
	host, length, hasLength := strings.Cut(text, "/")
	addr, err := netip.ParseAddr(host)
	if err != nil {
		return text, false
	}
	mapped := a.address(addr.Unmap())
	if addr.Is4In6() {
		mapped = netip.AddrFrom16(mapped.As16())
	}
	pseudonym = mapped.String()
	if hasLength {
		bits, _ := strconv.Atoi(length) // token matches only digits here
		// The pseudonym of a network has no host bits either. An interface address such as 10.1.2.3/24 keeps its host bits.
		if p := netip.PrefixFrom(addr, bits); p.IsValid() && p == p.Masked() {
			pseudonym = netip.PrefixFrom(mapped, bits).Masked().Addr().String()
		}
		pseudonym += "/" + length
	}
	a.hosts[text] = pseudonym
	return pseudonym, true
}

var (
	// unchangedRanges say nothing about a site, so their addresses get no pseudonym.
	unchangedRanges = prefixes("0.0.0.0/8 127.0.0.0/8 224.0.0.0/3 ::/120 ff00::/8")
	// preservedRanges are the ranges whose kind matters to the reader of a report. The pseudonym of an address is in such
	// a range exactly if the address is.
	preservedRanges = slices.Concat(unchangedRanges,
		prefixes("10.0.0.0/8 100.64.0.0/10 169.254.0.0/16 172.16.0.0/12 192.168.0.0/16 2000::/3 fd00::/8 fe80::/64"))
)

func prefixes(list string) (out []netip.Prefix) {
	for text := range strings.FieldsSeq(list) {
		out = append(out, netip.MustParsePrefix(text))
	}
	return out
}

// address returns the pseudonym of an address. The mapping is prefix-preserving, like Crypto-PAn (Xu, Fan, Ammar and
// Moon, ICNP 2002): whether a bit is flipped depends on the key and on the bits before that bit. So two addresses share
// as many leading bits as their pseudonyms.
func (a anonymiser) address(addr netip.Addr) netip.Addr {
	if slices.ContainsFunc(unchangedRanges, func(p netip.Prefix) bool { return p.Contains(addr) }) {
		return addr
	}
	out := addr.AsSlice()
	first := true
	for bit := range addr.BitLen() {
		before := netip.PrefixFrom(addr, bit).Masked() // the bits before this bit
		// A bit stays if a flip could move the address into or out of a preserved range.
		decidesRange := slices.ContainsFunc(preservedRanges, func(p netip.Prefix) bool { return p.Bits() > bit && before.Overlaps(p) })
		if decidesRange {
			continue
		}
		// The first bit that may change is always flipped, so that no address is its own pseudonym. For each later bit, one
		// bit of the keyed hash decides.
		if first || a.hash(append(before.Addr().AsSlice(), byte(bit)))[0]&1 == 1 {
			out[bit/8] ^= 0x80 >> (bit % 8)
		}
		first = false
	}
	mapped, _ := netip.AddrFromSlice(out)
	return mapped
}

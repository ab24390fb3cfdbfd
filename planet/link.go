package planet

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
)

// Link is the impairment of one direction between two sites; the zero value is none. Loss, Duplicate,
// Rate, Reorder and Delay apply in this order. As text it is "delay 150ms jitter 10ms loss 0.5%".
type Link struct {
	Delay        time.Duration // one-way latency
	Jitter       time.Duration // around Delay; packets keep their order
	Distribution Distribution  // of Jitter; empty means Uniform
	Loss         float64       // share of the packets, 0 to 1
	Burst        float64       // mean number of consecutive losses; 0: losses are independent
	Duplicate    float64       // share of the packets that arrive twice
	Reorder      float64       // share of the packets that wait until three later packets have passed, or for 10 ms
	Rate         int64         // bits per second; 0: unlimited
	Queue        time.Duration // longest queueing delay at Rate; 0: 100 ms or 16 full packets, whichever is more
	MTU          int           // longest IP packet between the gateways, the tunnel's headers included; 0: any
}

// Distribution is the distribution of the jitter. With every distribution, the mean delay is Link.Delay.
type Distribution string

// The distributions.
const (
	Uniform Distribution = "uniform" // from Delay−Jitter to Delay+Jitter
	Normal  Distribution = "normal"  // Jitter is the standard deviation
	Pareto  Distribution = "pareto"  // Jitter is the standard deviation, shape 3: most a little early, a few very late
)

// MaxDelay bounds Delay, Jitter and Queue.
const MaxDelay = time.Minute

// Property is a field of a Link, as files and commands name it. Parsing, formatting and validation all go through the one
// list of properties, so they agree on the names and the valid values.
type Property struct {
	Name string
	Help string
	Want string // what its value looks like

	set func(*Link, string) bool // parses a value into the field, and reports whether the value is valid
	get func(*Link) string       // formats the field; returns "" for the zero value
}

// Properties lists every Property.
func Properties() []Property { return slices.Clone(properties) }

var properties = []Property{
	durationProperty("delay", "one-way delay", func(l *Link) *time.Duration { return &l.Delay }),
	durationProperty("jitter", "variation of the delay", func(l *Link) *time.Duration { return &l.Jitter }),
	property("distribution", "distribution of the jitter", "uniform, normal or pareto", func(l *Link) *Distribution { return &l.Distribution },
		func(s string) (Distribution, bool) {
			d := Distribution(s)
			return d, d == Uniform || d == Normal || d == Pareto
		}, func(d Distribution) string { return string(d) }),
	shareProperty("loss", "packets that are lost", func(l *Link) *float64 { return &l.Loss }),
	property("burst", "mean number of packets lost in a row", "1 to 10000", func(l *Link) *float64 { return &l.Burst },
		func(s string) (float64, bool) { return parseNumber(s, "", 1, 10_000) }, formatDecimal),
	shareProperty("duplicate", "packets that arrive twice", func(l *Link) *float64 { return &l.Duplicate }),
	shareProperty("reorder", "packets that are reordered", func(l *Link) *float64 { return &l.Reorder }),
	property("rate", "capacity", wantRate, func(l *Link) *int64 { return &l.Rate }, ParseRate, FormatRate),
	durationProperty("queue", "longest queueing delay at the rate", func(l *Link) *time.Duration { return &l.Queue }),
	// The minimum is the smallest path MTU that gateways discover: a packet of 1,024 bytes, plus 60 bytes for the headers
	// of WireGuard, UDP and IPv4.
	property("mtu", "longest packet between the gateways", "1084 to 65535", func(l *Link) *int { return &l.MTU },
		func(s string) (int, bool) {
			n, err := strconv.Atoi(s)
			return n, err == nil && n >= 1084 && n <= 65535
		}, strconv.Itoa),
}

// property returns the Property for the field that the function field selects. parse and text convert the field's values.
func property[T comparable](name, help, want string, field func(*Link) *T, parse func(string) (T, bool), text func(T) string) Property {
	return Property{
		Name: name, Help: help, Want: want,
		set: func(l *Link, s string) bool {
			v, ok := parse(s)
			if ok {
				*field(l) = v
			}
			return ok
		},
		get: func(l *Link) string {
			var zero T
			if v := *field(l); v != zero {
				return text(v)
			}
			return ""
		},
	}
}

// durationProperty returns a Property for a time from 0 to MaxDelay. It formats the time in milliseconds.
func durationProperty(name, help string, field func(*Link) *time.Duration) Property {
	return property(name, help, "0s to 1m, such as 150ms", field, func(s string) (time.Duration, bool) {
		d, err := time.ParseDuration(s)
		return d, err == nil && d >= 0 && d <= MaxDelay
	}, func(d time.Duration) string { return formatDecimal(float64(d)/1e6) + "ms" })
}

// shareProperty returns a Property for a share from 0 to 1, which is written as a percentage. A value without the percent
// sign is refused as ambiguous: some people read 0.5 as half of all packets, and tc reads it as 0.5%.
func shareProperty(name, help string, field func(*Link) *float64) Property {
	return property(name, help, "0% to 100%, such as 0.5%", field, func(s string) (float64, bool) {
		v, ok := parseNumber(s, "%", 0, 100)
		return math.Round(v*1e9) / 1e11, ok // v/100, rounded to the nine decimals that formatDecimal writes
	}, func(v float64) string { return formatDecimal(v*100) + "%" })
}

// parseNumber parses a number that is followed by unit, and reports whether it is valid and from low to high.
func parseNumber(s, unit string, low, high float64) (float64, bool) {
	digits, ok := strings.CutSuffix(s, unit)
	v, err := strconv.ParseFloat(digits, 64)
	return v, ok && err == nil && v >= low && v <= high
}

// formatDecimal formats v with at most nine decimals, and without an exponent.
func formatDecimal(v float64) string { return strconv.FormatFloat(math.Round(v*1e9)/1e9, 'f', -1, 64) }

const wantRate = "1kbit to 1000gbit, such as 100mbit"

// rateUnits are the units of tc(8), without "mbps" and similar units. Those mean bytes in tc, and bits elsewhere.
var rateUnits = []struct {
	name string
	bits float64
}{{"gbit", 1e9}, {"mbit", 1e6}, {"kbit", 1e3}, {"bit", 1}}

// ParseRate reads a rate from 1kbit to 1000gbit, such as 47mbit, into bits a second.
func ParseRate(s string) (int64, bool) {
	for _, u := range rateUnits {
		// The bounds are 1kbit and 1000gbit, expressed in this unit.
		if v, ok := parseNumber(strings.TrimSuffix(s, "/s"), u.name, 1e3/u.bits, 1e12/u.bits); ok {
			return int64(math.Round(v * u.bits)), true
		}
	}
	return 0, false
}

// FormatRate is the inverse of ParseRate.
func FormatRate(rate int64) string {
	for _, u := range rateUnits {
		if float64(rate) >= u.bits {
			return formatDecimal(float64(rate)/u.bits) + u.name
		}
	}
	return strconv.FormatInt(rate, 10)
}

// Set parses the value of one property. Check validates the combination.
func (l *Link) Set(name, value string) error {
	for _, p := range properties {
		if p.Name != name {
			continue
		}
		if !p.set(l, normalised(value)) {
			return fmt.Errorf("%s %.40q: want %s", name, value, p.Want)
		}
		return nil
	}
	var names []string
	for _, p := range properties {
		names = append(names, p.Name)
	}
	return fmt.Errorf("%.40q is unknown: want one of %s", name, strings.Join(names, ", "))
}

// normalised returns a value in lower case and without white space.
func normalised(value string) string { return strings.ToLower(strings.Map(withoutSpace, value)) }

func withoutSpace(r rune) rune {
	if unicode.IsSpace(r) {
		return -1
	}
	return r
}

// Check validates each property, by formatting and parsing its value, and then validates their combination.
func (l Link) Check() error {
	for _, p := range properties {
		if value := p.get(&l); value != "" && !p.set(new(Link), value) {
			return fmt.Errorf("%s %.40q: want %s", p.Name, value, p.Want)
		}
	}
	return l.checkCombination()
}

// checkCombination validates the rules that involve two properties. Set does not check those.
func (l *Link) checkCombination() error {
	switch {
	case l.Distribution != "" && l.Jitter == 0:
		return errors.New("distribution does nothing: want a jitter too")
	case l.Queue != 0 && l.Rate == 0:
		return errors.New("queue does nothing: want a rate too")
	case l.Burst != 0 && l.Loss == 0:
		return errors.New("burst does nothing: want a loss too")
	case l.Burst != 0 && l.Loss > l.Burst/(l.Burst+1): // at least one packet passes between two bursts
		return fmt.Errorf("bursts of %v packets lose %.4g%% at most: want longer ones, or less loss", l.Burst, 100*l.Burst/(l.Burst+1))
	}
	return nil
}

// clean is the zero Link as text.
const clean = "clean"

// String returns the names and values of the properties that are set, or "clean".
func (l Link) String() string {
	var words []string
	for _, p := range properties {
		if value := p.get(&l); value != "" {
			words = append(words, p.Name, value)
		}
	}
	return cmp.Or(strings.Join(words, " "), clean)
}

// MarshalText is String.
func (l Link) MarshalText() ([]byte, error) { return []byte(l.String()), nil }

// UnmarshalText reads what String writes, and checks it.
func (l *Link) UnmarshalText(text []byte) error {
	*l = Link{}
	if string(text) == clean {
		return nil
	}
	for pair := range slices.Chunk(strings.Fields(string(text)), 2) {
		// The last name may lack its value. Join then gives "", which Set refuses.
		if err := l.Set(pair[0], strings.Join(pair[1:], "")); err != nil {
			return err
		}
	}
	return l.Check()
}

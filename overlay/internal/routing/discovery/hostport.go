package discovery

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
)

var errHostPort = errors.New("is neither an address nor a host name, with a port")

// ParseHostPort implements core.ParseHostPort: it splits HOST:PORT and validates both parts.
// The message of an error is written to follow the input, as in "has no port".
func ParseHostPort(text string) (host string, port uint16, err error) {
	host, number, err := net.SplitHostPort(text)
	if err != nil {
		if checkHost(text) == nil {
			return "", 0, errors.New("has no port")
		}
		return "", 0, errHostPort
	}
	if err := checkHost(host); err != nil {
		return "", 0, err
	}
	n, err := strconv.ParseUint(number, 10, 16)
	if err != nil || n == 0 {
		return "", 0, fmt.Errorf("has port %q, not one from 1 to 65535", number)
	}
	return host, uint16(n), nil
}

// checkHost accepts the host names of RFC 1123, section 2.1, and underscores, which some dynamic DNS providers use.
// A name whose last label is a number is a mistyped address: no top-level domain is numeric.
func checkHost(host string) error {
	labels := strings.Split(strings.TrimSuffix(host, "."), ".")
	for _, label := range labels {
		for _, r := range label {
			if r > '~' {
				return errors.New("has letters that are not ASCII; its form that begins with xn-- works")
			}
			isDigit := '0' <= r && r <= '9'
			isLetter := ('a' <= r && r <= 'z') || ('A' <= r && r <= 'Z')
			if !isDigit && !isLetter && r != '-' && r != '_' {
				return errHostPort
			}
		}
		if label == "" || len(label) > 63 || label[0] == '-' || label[len(label)-1] == '-' {
			return errHostPort
		}
	}
	_, err := strconv.ParseUint(labels[len(labels)-1], 10, 64)
	endsInNumber := err == nil
	if endsInNumber || len(host) > 253 {
		return errHostPort
	}
	return nil
}

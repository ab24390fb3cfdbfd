package command

import (
	"errors"
	"fmt"
	"math"
	"net/netip"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// usesFlag parses --uses into core.TicketRequest.Uses.
type usesFlag int

func (*usesFlag) Type() string     { return "int" }
func (u *usesFlag) String() string { return strconv.Itoa(int(*u)) }

func (u *usesFlag) Set(text string) error {
	n, err := strconv.ParseInt(text, 10, 32)
	if text == "unlimited" {
		n = core.UnlimitedUses
	} else if err != nil || n < 1 {
		return fmt.Errorf("want a number from 1 to %d, or unlimited", math.MaxInt32)
	}
	*u = usesFlag(n)
	return nil
}

// poolFlag parses --pool into core.TicketRequest.Pool.
type poolFlag netip.Prefix

func (*poolFlag) Type() string { return "string" }

func (p *poolFlag) String() string {
	text, _ := (*netip.Prefix)(p).MarshalText() // never fails
	return string(text)
}

func (p *poolFlag) Set(text string) error {
	pool, err := netip.ParsePrefix(strings.TrimSpace(text))
	switch {
	case err != nil || pool.Addr().Is4In6():
		return errors.New("want a prefix, such as 10.200.0.0/24")
	case pool != pool.Masked():
		return fmt.Errorf("it has host bits; want %v", pool.Masked())
	case (*netip.Prefix)(p).IsValid():
		return errors.New("a ticket has one pool")
	}
	*p = poolFlag(pool)
	return nil
}

package main

import (
	"errors"
	"fmt"
	"math"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
)

// daysFlag is a duration flag that also takes whole days in front: 90d, 1d12h.
type daysFlag time.Duration

func (*daysFlag) Type() string     { return "duration" }
func (d *daysFlag) String() string { return time.Duration(*d).String() }

func (d *daysFlag) Set(text string) error {
	var days uint64
	var err error
	if number, rest, ok := strings.Cut(text, "d"); ok {
		days, err = strconv.ParseUint(number, 10, 16)
		text = "0s" + rest
	}
	rest, invalid := time.ParseDuration(text)
	whole := time.Duration(days) * 24 * time.Hour
	if err != nil || invalid != nil || rest > math.MaxInt64-whole {
		return errors.New("want a duration such as 90d, 1d12h or 30m")
	}
	*d = daysFlag(whole + rest)
	return nil
}

// usesFlag is overlay.TicketRequest.Uses.
type usesFlag int

func (*usesFlag) Type() string     { return "int" }
func (u *usesFlag) String() string { return strconv.Itoa(int(*u)) }

func (u *usesFlag) Set(text string) error {
	n, err := strconv.ParseInt(text, 10, 32)
	if text == "unlimited" {
		n = overlay.UnlimitedUses
	} else if err != nil || n < 1 {
		return fmt.Errorf("want a number from 1 to %d, or unlimited", math.MaxInt32)
	}
	*u = usesFlag(n)
	return nil
}

// poolFlag is overlay.TicketRequest.Pool.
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

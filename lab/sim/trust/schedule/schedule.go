// Package schedule describes what happens to a mesh in one run of the membership simulator.
package schedule

import (
	"fmt"
	"net/netip"
	"strings"
	"time"
)

// Schedule is a history of one mesh. It begins with the founder, m0, running alone.
type Schedule struct {
	Seed uint64 `json:"seed"`
	// Draw is how many steps are drawn from Seed during the run, in place of Steps.
	Draw  int    `json:"draw,omitempty"`
	Steps []Step `json:"steps"`
}

// Op is an operator's command or a fault.
type Op string

// The commands. They run on the machine At.
const (
	Ticket  Op = "ticket"  // for Site and Prefix; the name of a member makes it a replacement
	Pool    Op = "pool"    // a ticket for Uses members, with addresses from a pool
	Cancel  Op = "cancel"  // a Ticket
	Join    Op = "join"    // with a Ticket; At is a new machine, or one whose join failed
	Remove  Op = "remove"  // the member Of
	Leave   Op = "leave"   //
	Widen   Op = "widen"   // the grant of the member Of by Prefix
	Narrow  Op = "narrow"  // the opposite
	Appoint Op = "appoint" // the member Of as an issuer
	Rotate  Op = "rotate"  // the gateway's keys
	Recover Op = "recover" // replace the root CA key
	Start   Op = "start"
	Stop    Op = "stop"
	Backup  Op = "backup"

	Delegate Op = "delegate" // the range PartnerPrefix to an organisation, whose gateway Partner joins and starts
	SetACL   Op = "set-acl"  // of the organisation of At

	Apply        Op = "apply"         // a document with a new ACL
	RevokeIssuer Op = "revoke-issuer" // the keys of the issuer Of, whose machine is lost
)

// The faults.
const (
	Restore   Op = "restore"    // a Backup, and start
	Crash     Op = "crash"      // now
	Destroy   Op = "destroy"    // the machine and its disk
	CrashAt   Op = "crash-at"   // crash in place of the Write-th write from now
	FailWrite Op = "fail-write" // the Write-th write from now fails
	FillDisk  Op = "fill-disk"  // all writes fail from the Write-th on
	FreeDisk  Op = "free-disk"  // ends the three above
	Clock     Op = "clock"      // the wall clock is off by For
	Partition Op = "partition"  // between Side and all others
	Heal      Op = "heal"
	Wait      Op = "wait"  // For, while the gateways run
	Pause     Op = "pause" // stop all gateways, and start them one by one after For
)

// Step is one Op. Machines, tickets, backups, sites and prefixes are numbered. A step that refers to something
// that does not exist is skipped, so any part of a schedule is a schedule.
type Step struct {
	Op      Op            `json:"op"`
	At      int           `json:"at,omitempty"`
	Of      int           `json:"of,omitempty"`
	Ticket  int           `json:"ticket,omitempty"`
	Backup  int           `json:"backup,omitempty"`
	Site    int           `json:"site,omitempty"`
	Prefix  int           `json:"prefix,omitempty"`
	Uses    int           `json:"uses,omitempty"`
	Write   int           `json:"write,omitempty"`
	For     time.Duration `json:"for,omitempty"`
	Side    []int         `json:"side,omitempty"`
	Without []int         `json:"without,omitempty"` // the members that a recovery revokes

	Ephemeral   bool `json:"ephemeral,omitempty"`
	Leaf        bool `json:"leaf,omitempty"` // with Ephemeral
	Stolen      bool `json:"stolen,omitempty"`
	KeepIssuers bool `json:"keepIssuers,omitempty"`
	// Hurry lets the next step follow at once, before the mesh has converged.
	Hurry bool `json:"hurry,omitempty"`
}

// Partner is the machine of the only gateway of a second organisation, and PartnerPrefix the number of its range.
// Of the steps at a machine, it takes SetACL, Backup and Restore.
const (
	Partner       = 240
	PartnerPrefix = 60000
)

// Day is 24 hours.
const Day = 24 * time.Hour

// SiteName is the name of a site and of its gateway.
func SiteName(n int) string { return fmt.Sprintf("site%03d", n) }

// Prefix returns the prefix with a number.
func Prefix(n int) netip.Prefix {
	return netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(n >> 8), byte(n), 0}), 24)
}

// String describes the step in one line.
func (s Step) String() string {
	text := fmt.Sprintf("m%d: %s", s.At, s.Op)
	switch s.Op {
	case Ticket:
		text += fmt.Sprintf(" t%d for %s with %v", s.Ticket, SiteName(s.Site), Prefix(s.Prefix))
	case Pool:
		text += fmt.Sprintf(" ticket t%d for %d of %s in %v", s.Ticket, s.Uses, SiteName(s.Site), Prefix(s.Prefix))
	case Cancel, Join:
		text += fmt.Sprintf(" t%d", s.Ticket)
	case Remove, Appoint, RevokeIssuer:
		text += fmt.Sprintf(" m%d", s.Of)
	case Widen, Narrow:
		text += fmt.Sprintf(" m%d by %v", s.Of, Prefix(s.Prefix))
	case Backup, Restore:
		text += fmt.Sprintf(" b%d", s.Backup)
	case CrashAt, FailWrite, FillDisk:
		text += fmt.Sprintf(" (write %d)", s.Write)
	case Clock:
		text += " off by " + Span(s.For)
	case Partition:
		text = "partition" + machines(s.Side) + " from the rest"
	case Heal:
		text = "heal"
	case Wait, Pause:
		text = fmt.Sprintf("%s %s", s.Op, Span(s.For))
	}
	for _, option := range []struct {
		set  bool
		text string
	}{
		{len(s.Without) > 0, "without" + machines(s.Without)}, {s.Ephemeral, "ephemeral"}, {s.Leaf, "leaves"},
		{s.Stolen, "stolen"}, {s.KeepIssuers, "keep issuers"}, {s.Hurry, "and at once"},
	} {
		if option.set {
			text += ", " + option.text
		}
	}
	return text
}

func machines(list []int) string {
	var text strings.Builder
	for _, m := range list {
		fmt.Fprintf(&text, " m%d", m)
	}
	return text.String()
}

// Span formats a duration, in days if it has several.
func Span(d time.Duration) string {
	if d.Abs() >= 2*Day {
		return fmt.Sprintf("%dd", d/Day)
	}
	return d.Round(time.Second).String()
}

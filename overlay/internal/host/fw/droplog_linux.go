package fw

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/google/nftables/expr"
	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

// Constants of linux/netfilter/nfnetlink_log.h.
const (
	nflogConfig  = unix.NFNL_SUBSYS_ULOG<<8 | 1 // NFULNL_MSG_CONFIG
	nflogCommand = 1                            // NFULA_CFG_CMD
	nflogBind    = 1                            // NFULNL_CFG_CMD_BIND
	nflogPayload = 9                            // NFULA_PAYLOAD
	nflogPrefix  = 10                           // NFULA_PREFIX
)

const (
	// The NFLOG groups that are tried lie far from the low numbers that operators use.
	firstLogGroup = 28000
	lastLogGroup  = 28015
	// dropsPerSecond limits the packets that the kernel reports.
	dropsPerSecond = 10
	// maxDropped limits the sources that are remembered, and dropRetention the time.
	maxDropped    = 16
	dropRetention = 5 * time.Minute
)

// dropLog remembers the unannounced sources that have tried to enter the overlay, so that the gateway can name them to
// the operator. The last rule of chain "outbound" drops their packets, and the kernel reports them through NFLOG.
// The ACL reports its denied packets through the same NFLOG group.
type dropLog struct {
	conn   *netlink.Conn            // nil if no group is bound; does not change after Open
	group  uint16                   // 0 if the rules do not log
	digest string                   // identifies the rules that have dropped the sources
	seen   map[netip.Addr]time.Time // the time of the last drop of each source
}

// openDropLog binds a free NFLOG group.
func (k kernel) openDropLog() (dropLog, error) {
	bind, err := netlink.MarshalAttributes([]netlink.Attribute{{Type: nflogCommand, Data: []byte{nflogBind}}})
	if err != nil {
		return dropLog{}, err
	}
	conn, err := k.dial(nil)
	if err != nil {
		return dropLog{}, err
	}
	for group := uint16(firstLogGroup); group <= lastLogGroup; group++ {
		_, err = conn.Execute(netlink.Message{
			Header: netlink.Header{Type: nflogConfig, Flags: netlink.Request | netlink.Acknowledge},
			Data:   append(binary.BigEndian.AppendUint16([]byte{unix.AF_UNSPEC, unix.NFNETLINK_V0}, group), bind...),
		})
		if err == nil {
			return dropLog{conn: conn, group: group, seen: make(map[netip.Addr]time.Time)}, nil
		}
	}
	return dropLog{}, errors.Join(err, conn.Close())
}

func (l *dropLog) close() {
	if l.conn != nil {
		_ = l.conn.Close() // only read from
	}
}

// logDrop returns the rule that logs dropped packets. The log prefix distinguishes its messages from late messages
// of earlier rules.
func logDrop(d Desired) []expr.Any {
	const ipv6Header = 40
	return []expr.Any{
		&expr.Limit{Type: expr.LimitTypePkts, Rate: dropsPerSecond, Unit: expr.LimitTimeSecond, Burst: maxDropped},
		&expr.Log{
			Key:   1<<unix.NFTA_LOG_GROUP | 1<<unix.NFTA_LOG_PREFIX | 1<<unix.NFTA_LOG_SNAPLEN,
			Group: d.logGroup, Data: []byte(d.sourcesDigest()), Snaplen: ipv6Header,
		},
	}
}

// setRules forgets the sources if the rules have changed, because the new rules may admit them.
func (l *dropLog) setRules(digest string) {
	if l.digest != digest {
		l.digest = digest
		clear(l.seen)
	}
}

// add records the source of the packet in an NFLOG message of logDrop. It ignores other messages, and a new source while
// maxDropped sources are known.
func (l *dropLog) add(m netlink.Message) {
	if len(m.Data) < nfgenmsgLen {
		return
	}
	d, err := netlink.NewAttributeDecoder(m.Data[nfgenmsgLen:])
	if err != nil {
		return
	}
	from := netip.Addr{}
	digest := ""
	family := m.Data[0]
	at := loadAddress(family, source) // only for the offset and the length of the source address
	for d.Next() {
		if b := d.Bytes(); d.Type() == nflogPayload && len(b) >= int(at.Offset+at.Len) {
			from, _ = netip.AddrFromSlice(b[at.Offset:][:at.Len])
		} else if d.Type() == nflogPrefix {
			digest = d.String()
		}
	}
	if !from.IsValid() || digest != l.digest {
		return
	}
	if _, known := l.seen[from]; known || len(l.seen) < maxDropped {
		l.seen[from] = time.Now()
	}
}

// Dropped returns the sources whose packets for the overlay were dropped recently. It leaves out the subnets that Blocked
// returns, which an earlier rule rejects without a report.
func (f *Firewall) Dropped() []netip.Addr {
	f.lock()
	defer f.unlock()
	return slices.SortedFunc(maps.Keys(f.drops.seen), netip.Addr.Compare)
}

// WatchDrops keeps Dropped current and calls changed after each update, until ctx ends. It also reports the denied packets
// to the Observer of the ACL. It returns nil at once if the drops are not logged.
func (f *Firewall) WatchDrops(ctx context.Context, changed func()) error {
	l := &f.drops
	if l.conn == nil {
		return nil
	}
	defer context.AfterFunc(ctx, l.close)() // ends Receive
	for {
		// The deadline lets old sources expire while no message arrives. If the socket is closed, Receive reports that.
		_ = l.conn.SetReadDeadline(time.Now().Add(time.Minute))
		messages, err := l.conn.Receive()
		if err != nil && !transient(err) && !errors.Is(err, os.ErrDeadlineExceeded) {
			return fmt.Errorf("firewall: read dropped packets: %w", err)
		}
		f.lock()
		maps.DeleteFunc(l.seen, func(_ netip.Addr, at time.Time) bool { return time.Since(at) > dropRetention })
		for _, m := range messages {
			l.add(m)
			f.hits.reportDenial(m)
		}
		f.unlock()
		changed()
	}
}

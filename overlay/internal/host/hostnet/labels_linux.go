package hostnet

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// CTA_LABELS and CTA_LABELS_MASK of linux/netfilter/nfnetlink_conntrack.h.
const (
	ctaLabels     = 22
	ctaLabelsMask = 23
)

// labelsSize is NF_CT_LABELS_MAX_SIZE of include/net/netfilter/nf_conntrack_labels.h.
const labelsSize = 16

// Bytes returns all 128 labels of an entry, as netlink and the registers of nftables hold them.
func (l Labels) Bytes() []byte {
	return binary.NativeEndian.AppendUint64(make([]byte, labelsSize/2, labelsSize), uint64(l))
}

// parseLabels is the inverse of Labels.Bytes. It returns 0 for an entry without labels.
func parseLabels(b []byte) Labels {
	if len(b) != labelsSize {
		return 0
	}
	return Labels(binary.NativeEndian.Uint64(b[labelsSize/2:]))
}

// encodeLabels returns the attributes that set the labels selected by mask to their state in value.
func encodeLabels(value, mask Labels) []byte {
	return slices.Concat(leaf(ctaLabels, value.Bytes()), leaf(ctaLabelsMask, mask.Bytes()))
}

// ClearLabels removes some labels from all entries of zone 0. Open vSwitch has its own use for the labels of other zones.
func (Conntrack) ClearLabels(labels Labels) error {
	_, err := changeEntries(unix.AF_UNSPEC, func(e flowEntry) (request, bool) {
		return request{nl.IPCTNL_MSG_CT_NEW, encodeLabels(0, labels)}, e.labels&labels != 0 && !e.zoned
	})
	if err != nil {
		return fmt.Errorf("clear conntrack labels: %w", err)
	}
	return nil
}

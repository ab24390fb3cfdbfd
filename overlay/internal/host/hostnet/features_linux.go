package hostnet

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Features of interfaces are read and set with the ethtool ioctl, since a kernel may be built without
// ethtool's netlink interface. The structures and these constants are in include/uapi/linux/ethtool.h.
const (
	featureStrings = 4  // ETH_SS_FEATURES
	stringLength   = 32 // ETH_GSTRING_LEN
)

// groListSettings implements Desired.NoGROList: it returns a setting that disables rx-gro-list wherever the feature is on.
// It includes the interfaces on which we have disabled the feature before, so that Apply does not restore them.
func (h *Host) groListSettings() ([]wantedSetting, error) {
	links, err := retry(h.nl.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	var w []wantedSetting
	for _, l := range links {
		k := feature(l.Attrs().Name, groList)
		if !k.isManaged() {
			continue
		}
		if h.journal.find(k) != nil || h.sys.on(k) {
			w = append(w, wantedSetting{key: k, value: "0", index: l.Attrs().Index})
		}
	}
	return w, nil
}

// readFeature returns "1" if a feature is active, and "0" if not. k.link() names the interface, and k.leaf() the feature.
// The error matches fs.ErrNotExist if the kernel does not have the feature, or the interface is gone.
func readFeature(k setting) (string, error) {
	bit, words, err := findFeature(k.leaf())
	if err == nil {
		// struct ethtool_gfeatures has a command and a size, and then four words for every 32 features:
		// available, requested, active and never_changed.
		request := append([]uint32{unix.ETHTOOL_GFEATURES, words}, make([]uint32, 4*words)...)
		if err = ethtoolIoctl(k.link(), request); err == nil {
			block := request[2+4*(bit/32):]
			active := block[2]
			return fmt.Sprint(active >> (bit % 32) & 1), nil
		}
	}
	return "", fmt.Errorf("read %s of %s: %w", k.leaf(), k.link(), err)
}

// writeFeature disables a feature if value is "0", and enables it otherwise.
func writeFeature(k setting, value string) error {
	bit, words, err := findFeature(k.leaf())
	if err == nil {
		// struct ethtool_sfeatures has a command and a size, and then two words for every 32 features:
		// valid, which selects the features to change, and requested.
		request := append([]uint32{unix.ETHTOOL_SFEATURES, words}, make([]uint32, 2*words)...)
		block := request[2+2*(bit/32):]
		block[0] = 1 << (bit % 32)
		if value != "0" {
			block[1] = block[0]
		}
		err = ethtoolIoctl(k.link(), request)
	}
	if err != nil {
		return fmt.Errorf("set %s of %s to %s: %w", k.leaf(), k.link(), value, err)
	}
	return nil
}

// findFeature returns the bit of a feature, and the number of 32-bit words that hold all bits.
func findFeature(name string) (bit, words uint32, err error) {
	names, err := featureNames()
	if err != nil {
		return 0, 0, err
	}
	i := slices.Index(names, name)
	if i < 0 {
		return 0, 0, fs.ErrNotExist
	}
	return uint32(i), uint32(len(names)+31) / 32, nil
}

// featureNames returns the names of all features in the order of their bits. The order differs between kernels but not
// between interfaces, so the function asks the loopback interface.
func featureNames() ([]string, error) {
	info := make([]uint32, 5) // struct ethtool_sset_info: command, reserved, a mask of 64 bits, the count
	info[0] = unix.ETHTOOL_GSSET_INFO
	binary.NativeEndian.PutUint64(bytesOf(info[2:]), 1<<featureStrings)
	if err := ethtoolIoctl("lo", info); err != nil {
		return nil, err
	}
	count := info[4]
	// struct ethtool_gstrings has three words (command, string set, count), followed by the strings.
	request := append([]uint32{unix.ETHTOOL_GSTRINGS, featureStrings, count}, make([]uint32, count*stringLength/4)...)
	if err := ethtoolIoctl("lo", request); err != nil {
		return nil, err
	}
	var names []string
	for name := range slices.Chunk(bytesOf(request)[3*4:], stringLength) {
		names = append(names, unix.ByteSliceToString(name))
	}
	return names, nil
}

// bytesOf returns the memory of words as bytes, without a copy.
func bytesOf(words []uint32) []byte {
	return unsafe.Slice((*byte)(unsafe.Pointer(&words[0])), 4*len(words))
}

// ethtoolIoctl passes a request to the kernel, which writes its reply into it.
func ethtoolIoctl(link string, request []uint32) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fd) }()
	ifreq := struct { // struct ifreq of linux/if.h
		name [unix.IFNAMSIZ]byte
		data *uint32
		_    [16]byte
	}{data: &request[0]}
	copy(ifreq.name[:], link)
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.SIOCETHTOOL, uintptr(unsafe.Pointer(&ifreq)))
	switch {
	case errno == 0:
		return nil
	case errors.Is(errno, unix.ENODEV):
		return fs.ErrNotExist
	}
	return errno
}

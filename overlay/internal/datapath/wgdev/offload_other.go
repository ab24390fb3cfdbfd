//go:build !linux

package wgdev

import (
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/offload"
)

func withOffloads(t tun.Device, _ offload.Disabled) (tun.Device, error) { return t, nil }

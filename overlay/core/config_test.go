package core_test

import (
	"strings"
	"testing"
	"testing/synctest"

	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

func TestUnknownDatapathIsRefused(t *testing.T) {
	err := core.Config{Store: new(core.MemStore), Datapath: "fast"}.Validate()
	if err == nil || !strings.Contains(err.Error(), `datapath "fast": want auto, kernel, userspace or wireguard-go`) {
		t.Errorf("got %v", err)
	}
}

// A program that embeds a gateway must not open ports on the NAT router of its host.
func TestGatewayWithoutATUNDeviceRequestsNoPortMapping(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, overlaytest.Options{})
		defer w.stop()
		w.lose(0)
		cfg := w.config(0)
		cfg.PortMapping = core.PortMappingAuto
		var err error
		w.meshes[0], err = core.Open(t.Context(), cfg)
		w.must(err)
		if got := w.meshes[0].Status().Self.PortMapping; got != nil {
			t.Errorf("port mapping %+v, want none", got)
		}
	})
}

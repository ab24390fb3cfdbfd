package conf

import (
	"fmt"
	"os"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/planet"
)

const (
	wantUpload = "auto, off, or a rate from 64kbit to 1000gbit, such as 47mbit"
	wantRate   = "a rate from 64kbit to 1000gbit, such as 2mbit"
)

// shaping reads the key shaping, which limits the rate at which the gateway sends into the mesh.
// The reader of "upload" overwrites all of out, so the minimum is stored afterwards.
func (p *parser) shaping(out *core.Shaping) yamldoc.Read {
	return func(n *yaml.Node, field string) {
		var minimum int64
		p.Mapping(n, field, "\"upload:\" below it",
			yamldoc.Required("upload", wantUpload, yamldoc.Parsed(&p.Reader, out, wantUpload, parseUpload)),
			yamldoc.Optional("minimum", yamldoc.Parsed(&p.Reader, &minimum, wantRate, parseRate)))
		out.Minimum = minimum
	}
}

func parseUpload(text string) (core.Shaping, error) {
	text = strings.ToLower(strings.TrimSpace(text))
	if text == "auto" || text == "off" {
		return core.Shaping{Auto: text == "auto"}, nil
	}
	rate, err := parseRate(text)
	return core.Shaping{Upload: rate}, err
}

// parseRate reads a rate such as 2mbit, and returns bits a second.
func parseRate(text string) (int64, error) {
	rate, ok := planet.ParseRate(strings.ToLower(strings.ReplaceAll(text, " ", "")))
	if !ok || rate < core.MinUpload {
		return 0, os.ErrInvalid
	}
	return rate, nil
}

// parseByteRate reads a rate such as 2mbit, and returns bytes a second.
func parseByteRate(text string) (int64, error) {
	bits, err := parseRate(text)
	return bits / 8, err
}

// checkShaping refuses shaping where it would have no effect.
func (p *parser) checkShaping(c *Config) {
	switch {
	case c.Shaping == core.Shaping{}: // shaping is off
	case c.Shaping.Minimum != 0 && !c.Shaping.Auto:
		p.Fault("shaping.minimum", "has no effect with upload: "+c.Shaping.String(), "upload: auto, or no minimum")
	case c.Device == core.DeviceNone && c.Shaping.Auto:
		p.Fault("shaping", "auto does not work with device: none", "a rate, which limits what this gateway relays, or no shaping")
	case c.Datapath == core.DatapathKernel, c.Datapath == core.DatapathWireGuardGo:
		p.Fault("shaping", fmt.Sprintf("does not work with datapath: %s", c.Datapath), "datapath: userspace, or shaping on the uplink with tc")
	}
}

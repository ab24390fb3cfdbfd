package inventory

import (
	"math"
	"regexp"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
)

// Geography says where a site is. Every part may be missing.
type Geography struct {
	Continent           string   `json:",omitzero"` // one of continents
	Country             string   `json:",omitzero"` // ISO 3166-1 alpha-2, in upper case
	Latitude, Longitude *float64 `json:",omitzero"` // degrees north and east; both or none
}

var (
	continents  = []string{"africa", "antarctica", "asia", "europe", "north-america", "oceania", "south-america"}
	countryForm = regexp.MustCompile(`^[A-Z]{2}$`)
)

// Labels returns the labels for the nodes of the site. Each coordinate appears in two forms, because the value of a
// label cannot begin with a minus sign. The exact form has a letter for the hemisphere, such as "s23.55". The second
// form is for node affinity, which compares only integers: it has whole degrees, shifted to begin at 0.
func (g Geography) Labels() map[string]string {
	labels := map[string]string{}
	if g.Continent != "" {
		labels["planetmesh/continent"] = g.Continent
	}
	if g.Country != "" {
		labels["planetmesh/country"] = g.Country
	}
	if g.Latitude != nil && g.Longitude != nil {
		labels["planetmesh/latitude"] = withHemisphere(*g.Latitude, "n", "s")
		labels["planetmesh/longitude"] = withHemisphere(*g.Longitude, "e", "w")
		labels["planetmesh/latitude-plus-90"] = strconv.Itoa(int(*g.Latitude + 90))
		labels["planetmesh/longitude-plus-180"] = strconv.Itoa(int(*g.Longitude + 180))
	}
	return labels
}

// withHemisphere formats a coordinate with a letter in place of the sign, such as "n47.38". It rounds to six decimals,
// so that the value fits a label.
func withHemisphere(degrees float64, positive, negative string) string {
	digits := strconv.FormatFloat(math.Round(math.Abs(degrees)*1e6)/1e6, 'f', -1, 64)
	if degrees < 0 {
		return negative + digits
	}
	return positive + digits
}

// country reads a country code, and converts it to upper case. It refuses "UK", because the United Kingdom's code is GB.
func (p *parser) country(out *string) yamldoc.Read {
	return yamldoc.Parsed(&p.Reader, out, "the two letters of ISO 3166-1, such as CH, or GB for the United Kingdom", func(text string) (string, error) {
		if text = strings.ToUpper(text); !countryForm.MatchString(text) || text == "UK" {
			return "", strconv.ErrSyntax
		}
		return text, nil
	})
}

// degrees reads a coordinate from -most to most.
func (p *parser) degrees(out **float64, most float64, want string) yamldoc.Read {
	return yamldoc.Parsed(&p.Reader, out, want, func(text string) (*float64, error) {
		v, err := strconv.ParseFloat(text, 64)
		if err != nil || math.IsNaN(v) || math.Abs(v) > most {
			return nil, strconv.ErrRange
		}
		return &v, nil
	})
}

// geography checks that a site has both coordinates or neither.
func (c *checker) geography(field string) {
	switch latitude, longitude := c.Written(field+".latitude"), c.Written(field+".longitude"); {
	case latitude && !longitude:
		c.Missing(field, "longitude", "both latitude and longitude, or neither")
	case longitude && !latitude:
		c.Missing(field, "latitude", "both latitude and longitude, or neither")
	}
}

package textfmt

// Colour is a colour or an intensity of terminal text: a parameter of SGR in ECMA-48.
type Colour string

// The colours. NoColour leaves the text as it is.
const (
	NoColour Colour = ""
	Bold     Colour = "1"
	Dim      Colour = "2"
	Red      Colour = "31"
	Green    Colour = "32"
	Yellow   Colour = "33"
)

// Paint colours text if colours are enabled. Empty text stays empty.
func Paint(enabled bool, colour Colour, text string) string {
	if !enabled || colour == NoColour || text == "" {
		return text
	}
	return "\x1b[" + string(colour) + "m" + text + "\x1b[0m"
}

package textfmt

import (
	"encoding/json"
	"io"
)

// PrintJSON writes a value as indented JSON, and a newline. It returns the error of the encoding or of w.
func PrintJSON(w io.Writer, value any) error {
	return printJSON(w, value, true)
}

// PrintUnescapedJSON is [PrintJSON] without the escaping of <, > and & for HTML.
func PrintUnescapedJSON(w io.Writer, value any) error {
	return printJSON(w, value, false)
}

func printJSON(w io.Writer, value any, escapeHTML bool) error {
	encoder := json.NewEncoder(w)
	encoder.SetEscapeHTML(escapeHTML)
	encoder.SetIndent("", "  ")
	return encoder.Encode(value)
}

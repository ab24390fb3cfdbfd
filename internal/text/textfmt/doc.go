// Package textfmt formats the text that the programs print: lists, plurals, milliseconds, shell words, JSON and colours.
// The package uses no file, socket or clock, so every layer may import it.
package textfmt

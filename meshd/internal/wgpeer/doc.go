// Package wgpeer handles the configuration formats of plain WireGuard peers: it prints
// what the other end of a tunnel is given, and reads the files of wg-quick. Everything
// in it is a function of its arguments; no file is read and no daemon asked.
package wgpeer

// Package maketest holds the tests of the Makefile and of the scripts in .ci.
package maketest

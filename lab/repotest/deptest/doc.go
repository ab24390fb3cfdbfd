// Package deptest holds the import rules of this module, and the test that enforces them. The rules are in
// rules_test.go and nowhere else.
//
// Direct imports are read from the source files, so that every build tag and operating system counts. What package
// overlay brings into a program that embeds it is taken from go list.
package deptest

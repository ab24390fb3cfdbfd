// Package storedtest tests that this kubeinit opens what each release has stored, and records that data for a new release.
// testdata/README.md says how the data was made.
package storedtest

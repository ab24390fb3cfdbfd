// Package encryption manages the encryption of Secrets at rest: the key ring on the control
// planes, its rotation, and the rewriting of Secrets that are stored in plaintext.
package encryption

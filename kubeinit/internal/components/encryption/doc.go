// Package encryption manages the encryption of Secrets at rest: the key ring on the control
// planes, its rotation, and the rewriting of Secrets that are stored in plaintext.
//
// The ring is the list of keys in the API servers' EncryptionConfiguration, of which each control plane has a copy.
// A ring changes in three stages, so that every API server can always read what any other API server writes:
//
//  1. The API servers load a new key, but do not write with it.
//  2. They write with the new key, and kubeinit has them rewrite every Secret.
//  3. They drop the old key. The ring is then final.
//
// The file itself shows its stage, so an interrupted run resumes.
package encryption

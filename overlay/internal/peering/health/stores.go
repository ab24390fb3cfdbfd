package health

// Revocations is the part of trustdb.Revocations that this package uses.
type Revocations interface {
	Lost() bool
}

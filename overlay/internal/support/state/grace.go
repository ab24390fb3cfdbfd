package state

import "time"

// RenewalGrace is how long after its expiry a certificate can still be renewed.
const RenewalGrace = 366 * 24 * time.Hour

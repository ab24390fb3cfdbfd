// Package tenant manages the tenants of a test bed.
// A tenant is a namespace with a quota, Pod Security and a ServiceAccount whose token is the tenant's credential.
// Package isolation confines the network of a tenant's pods, with rules on each node.
//
// A tenant has a lifetime. When the lifetime has ended, Expire suspends the tenant: it revokes the tokens and stops the
// pods, but keeps the tenant's other objects. Only Remove deletes the namespace.
//
// A Planet is the test bed's custom resource. It describes the network between the pods of one namespace.
package tenant

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/node/isolation"
)

// Tenant is what the operator has granted. It is stored in annotations of the namespace.
type Tenant struct {
	Name    string    `json:"name"`
	Limits  Amounts   `json:"limits"`
	Expires time.Time `json:"expires"`
}

// Amounts are Kubernetes quantities.
type Amounts struct {
	CPU     string `json:"cpu"`
	Memory  string `json:"memory"`
	Pods    string `json:"pods"`
	Storage string `json:"storage"` // of PersistentVolumeClaims
}

// Namespace returns the tenant's namespace.
func (t Tenant) Namespace() string { return isolation.NamespacePrefix + t.Name }

// Bounds of a lifetime. The API issues no token for less than ten minutes.
const (
	MinTTL = 10 * time.Minute
	MaxTTL = 3650 * 24 * time.Hour
)

var (
	nameForm  = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,54}[a-z0-9])?$`)
	cpuForm   = regexp.MustCompile(`^([0-9]{1,6}(\.[0-9]{1,3})?|[0-9]{1,9}m)$`)
	bytesForm = regexp.MustCompile(`^[0-9]{1,6}(\.[0-9]{1,3})?[MGT]i?$`)
	podsForm  = regexp.MustCompile(`^[1-9][0-9]{0,4}$`)
)

// CheckName refuses a name that cannot be part of a namespace.
func CheckName(name string) error {
	if !nameForm.MatchString(name) {
		return fmt.Errorf(`tenant name %q: want lower-case letters, digits and "-", at most 56, such as alice`, name)
	}
	return nil
}

// Check refuses malformed amounts. The error names the command-line flag of each such amount. An empty amount is valid.
func (a Amounts) Check() error {
	var errs []error
	check := func(flag, value string, ok bool, want string) {
		if value != "" && !ok {
			errs = append(errs, fmt.Errorf("--%s %q: want %s", flag, value, want))
		}
	}
	positive := func(value string) bool { return strings.ContainsAny(value, "123456789") }
	check("cpu", a.CPU, cpuForm.MatchString(a.CPU) && positive(a.CPU), "a number of cores above 0, such as 4 or 500m")
	check("memory", a.Memory, bytesForm.MatchString(a.Memory) && positive(a.Memory), "a size above 0 with its unit, such as 8Gi or 512Mi")
	check("pods", a.Pods, podsForm.MatchString(a.Pods), "a number from 1 to 99999")
	check("storage", a.Storage, a.Storage == "0" || bytesForm.MatchString(a.Storage), "0, or a size with its unit, such as 100Gi")
	return errors.Join(errs...)
}

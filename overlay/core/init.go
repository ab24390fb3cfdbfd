package core

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
)

// Init creates a mesh: a root CA (the authority), an intermediate CA (the issuing key) and a first gateway with its
// certificate. It returns ErrStateExists unless the store is empty. After any other error the store holds no gateway.
func Init(store Store, req InitRequest) (InitResult, error) {
	if req.Now == nil {
		req.Now = time.Now
	}
	return ca.Init(store, req)
}

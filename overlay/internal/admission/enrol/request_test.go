package enrol

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

func TestTimeoutOfALaterSeedDoesNotHideAWrongReply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls atomic.Int32
		_, err := firstReply(t.Context(), make([]via.Path, 3), func(context.Context, via.Path) (*trust.EnrolReply, error) {
			if calls.Add(1) == 1 {
				return nil, errForeignReply
			}
			return nil, context.DeadlineExceeded
		})
		if !errors.Is(err, errForeignReply) {
			t.Errorf("got %v, want the wrong reply of the first seed", err)
		}
	})
}

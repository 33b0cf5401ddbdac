package inside

import (
	"fmt"
	"reflect"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4"
	"github.com/lni/goutils/netutil/facebookgo/clock"
	circuit "github.com/lni/goutils/netutil/rubyist/circuitbreaker"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// breakers gives access to Dragonboat's circuit breakers, of which it has one per peer.
type breakers struct {
	// mu serializes the calls that replace the clock of a circuit breaker.
	mu        sync.Mutex
	transport breakerSource
}

type breakerSource interface {
	GetCircuitBreaker(address string) *circuit.Breaker
}

func (b *breakers) find(nh *dragonboat.NodeHost) error {
	transport, err := field(reflect.ValueOf(nh), "transport")
	if err != nil {
		return err
	}
	var ok bool
	if b.transport, ok = transport.Interface().(breakerSource); !ok {
		return fmt.Errorf("%w: its transport has no circuit breakers", errOtherVersion)
	}
	return nil
}

// MakeBreakerMonotonic makes the circuit breaker for a peer's address use the monotonic clock
// instead of the wall clock. Call it before the breaker's first failure, because from then on the
// breaker reads its clock.
func (e *Engine) MakeBreakerMonotonic(address string) {
	breaker := e.breakers.transport.GetCircuitBreaker(address)
	e.breakers.mu.Lock()
	defer e.breakers.mu.Unlock()
	if _, done := breaker.Clock.(monotonicClock); !done {
		breaker.Clock = monotonicClock{breaker.Clock}
	}
}

type monotonicClock struct{ clock.Clock }

func (monotonicClock) Now() time.Time { return time.Unix(0, timeutil.MonoNow()) }

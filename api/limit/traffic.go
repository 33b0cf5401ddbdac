package limit

import (
	"slices"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// These constants define when a limit on bytes per second counts as overdrawn. The debt of its
// token bucket must exceed both overdraftBytes and the bytes that the cluster-wide rate allows in
// overdraftTime.
const (
	overdraftBytes = 4 << 20
	overdraftTime  = 10 * time.Second
)

// Traffic returns a bill that counts the given bytes against the named limit, which must apply to
// all keys and users. It returns nil if there is no such limit, or if the limit does not restrict
// bytes.
func (l *Limiter) Traffic(name string, bytes int) Bill {
	if l == nil {
		return nil
	}
	for one := l.table.Load().longest("", nil); one != nil; one = one.outer {
		for _, at := range one.lanes {
			if one.spec.Name == name && at.unit == kvdpb.LimitUse_BYTES {
				return Bill{{one.spec, at, float64(bytes)}}
			}
		}
	}
	return nil
}

// Overdrawn reports whether clients have read far more bytes than one of the bill's rate limits
// allows.
func (b Bill) Overdrawn() bool {
	return slices.ContainsFunc(b, func(one item) bool { return one.lane.unit == kvdpb.LimitUse_BYTES && one.lane.overdrawn(time.Now()) })
}

func (n *lane) overdrawn(now time.Time) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.refill(now)
	return -n.balance > max(overdraftBytes, n.allowed*overdraftTime.Seconds())
}

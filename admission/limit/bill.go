package limit

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Bill lists what one request costs under each rate limit that applies to it. It is nil if no limit
// applies.
type Bill []item

// item is the number of tokens that a request takes from one token bucket (lane) of a limit.
type item struct {
	spec   *kvdpb.Limit
	lane   *lane
	amount float64
}

// applies reports whether the request must pass the item's token bucket. A byte limit applies even
// if the amount is zero, because the size of the response is not known yet.
func (i item) applies() bool { return i.amount > 0 || i.lane.unit == kvdpb.LimitUse_BYTES }

// Payer holds the user who sent a request, and the rate limits that were in force when the request
// arrived.
type Payer struct {
	table *table
	user  string
}

// Payer returns the [Payer] for a new request. It calls the function user to get the user name only
// if per-user limits exist.
func (l *Limiter) Payer(user func() string) Payer {
	p := Payer{table: l.table.Load()}
	if p.table != nil && (len(*p.table) > 1 || (*p.table)[""] == nil) {
		p.user = user()
	}
	return p
}

// Charge adds amount to the bill for every limit that matches the key and the user. An empty key
// matches only limits without a prefix.
func (p Payer) Charge(b Bill, key []byte, amount Amount) Bill {
	for _, user := range slices.Compact([]string{"", p.user}) { // all users, then the payer
		for l := p.table.longest(user, key); l != nil; l = l.outer {
			for _, at := range l.lanes {
				b = b.Plus(Bill{{l.spec, at, amount[at.unit]}})
			}
		}
	}
	return b
}

// Plus adds the costs of another bill to b, and returns the result.
func (b Bill) Plus(other Bill) Bill {
	return b.merge(other, func(x, y float64) float64 { return x + y })
}

// Or combines the costs of two alternatives, such as the two branches of a transaction. Only one
// alternative runs, so the result has the higher cost for each limit instead of the sum.
func (b Bill) Or(other Bill) Bill { return b.merge(other, math.Max) }

// merge adds the items of another bill to b. It combines the amounts for a token bucket that both
// bills list.
func (b Bill) merge(other Bill, combine func(x, y float64) float64) Bill {
	for _, one := range other {
		if i := slices.IndexFunc(b, func(own item) bool { return own.lane == one.lane }); i >= 0 {
			b[i].amount = combine(b[i].amount, one.amount)
		} else if b == nil {
			b = append(make(Bill, 0, measures), one) // one allocation for all rates of a limit
		} else {
			b = append(b, one)
		}
	}
	return b
}

// Read counts a response of the given size against the byte limits in the bill.
func (b Bill) Read(bytes int) {
	for _, one := range b {
		if one.lane.unit == kvdpb.LimitUse_BYTES {
			one.lane.owe(float64(bytes))
		}
	}
}

// Exceeded is the error of a request that a limit rejects.
type Exceeded struct {
	Limit   *kvdpb.Limit
	Measure kvdpb.LimitUse_Measure
}

// Error returns the message for the client.
func (e *Exceeded) Error() string {
	number := map[kvdpb.LimitUse_Measure]string{
		kvdpb.LimitUse_REQUESTS: fmt.Sprint(e.Limit.Requests, " requests"),
		kvdpb.LimitUse_WRITES:   fmt.Sprint(e.Limit.Writes, " writes"),
		kvdpb.LimitUse_BYTES:    humanize.IBytes(e.Limit.Bytes),
	}[e.Measure]
	return fmt.Sprintf("the limit %s allows %s per second %s, and that rate was exceeded", e.Limit.Name, number, Subject(e.Limit))
}

// Subject describes the user and key prefix that a limit applies to, for use in messages.
func Subject(l *kvdpb.Limit) string {
	var words []string
	if l.User != "" {
		words = append(words, "from user "+l.User)
	}
	if len(l.Prefix) > 0 {
		words = append(words, fmt.Sprintf("for keys that begin with %q", l.Prefix))
	}
	return cmp.Or(strings.Join(words, " "), "from all clients")
}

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

package limit

import (
	"fmt"
	"iter"
	"strings"

	"github.com/dustin/go-humanize"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Bill lists what one request costs under each rate limit that applies to it. It is nil if no limit
// applies.
type Bill []item

type item struct {
	limit  *limit
	amount Amount
}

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
	if p.table == nil {
		return b
	}
	for l := p.table.longest("", key); l != nil; l = l.outer {
		b = b.add(l, amount)
	}
	for l := p.table.longest(p.user, key); l != nil && p.user != ""; l = l.outer {
		b = b.add(l, amount)
	}
	return b
}

func (b Bill) add(l *limit, amount Amount) Bill {
	for i := range b {
		if b[i].limit == l {
			for m := range amount {
				b[i].amount[m] += amount[m]
			}
			return b
		}
	}
	return append(b, item{l, amount})
}

// Plus adds the costs of another bill to b, and returns the result.
func (b Bill) Plus(other Bill) Bill {
	for _, one := range other {
		b = b.add(one.limit, one.amount)
	}
	return b
}

// Or combines the costs of two alternatives, such as the two branches of a transaction. Only one
// alternative runs, so the result has the higher cost for each limit instead of the sum.
func (b Bill) Or(other Bill) Bill {
	for _, one := range other {
		b = b.add(one.limit, Amount{})
		for i := range b {
			if b[i].limit == one.limit {
				for m := range one.amount {
					b[i].amount[m] = max(b[i].amount[m], one.amount[m])
				}
			}
		}
	}
	return b
}

// lanes yields each token bucket (lane) that the request must take tokens from, with the amount.
// Byte limits are included even if the amount is zero, because the size of the response is not
// known yet.
func (b Bill) lanes() iter.Seq2[*lane, float64] {
	return func(yield func(*lane, float64) bool) {
		for i := range b {
			for m, at := range b[i].limit.lanes {
				if amount := b[i].amount[m]; at != nil && (amount > 0 || m == int(kvdpb.LimitUse_BYTES)) && !yield(at, amount) {
					return
				}
			}
		}
	}
}

// Read counts a response of the given size against the byte limits in the bill.
func (b Bill) Read(bytes int) {
	for i := range b {
		if at := b[i].limit.lanes[kvdpb.LimitUse_BYTES]; at != nil {
			at.owe(float64(bytes))
		}
	}
}

// refund gives back the tokens that the request took from its first n token buckets (lanes).
func (b Bill) refund(n int) {
	for at, amount := range b.lanes() {
		if n == 0 {
			return
		}
		at.refund(amount)
		n--
	}
}

// Exceeded is the error of a request that a limit rejects.
type Exceeded struct {
	Limit   *kvdpb.Limit
	Measure kvdpb.LimitUse_Measure
}

func (b Bill) exceeded(at *lane) error {
	for i := range b {
		for m, one := range b[i].limit.lanes {
			if one == at {
				return &Exceeded{b[i].limit.spec, kvdpb.LimitUse_Measure(m)}
			}
		}
	}
	return nil // unreachable: the lane always belongs to the bill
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
	if len(words) == 0 {
		return "from all clients"
	}
	return strings.Join(words, " ")
}

package sequencer

import (
	"sync/atomic"
)

// Counters holds a node's monotonically increasing metrics.
type Counters struct {
	// Claims counts the ownership claims of this process that were applied. Rejected counts its
	// ownership and window proposals that failed.
	Claims, Rejected atomic.Uint64
	// Renewals and RenewalFailures count the successful and failed renewals of the sequencer's
	// lease.
	Renewals, RenewalFailures atomic.Uint64
	// Windows counts window entries; WindowWaits, how often a caller had to wait
	// for one.
	Windows, WindowWaits atomic.Uint64
	// Parked counts requests that waited for a lease or a window extension. Repeated counts
	// duplicate requests that got their earlier response again. NotServing counts requests that
	// arrived after the claim but before the sequencer began serving.
	Parked, Repeated, NotServing atomic.Uint64
	// Messages counts messages to the sequencer, and Resent counts their retries. Late counts
	// responses that were dropped because no caller was waiting for them.
	Messages, Resent, Late atomic.Uint64
	// Malformed counts frames that could not be decoded.
	Malformed atomic.Uint64
}

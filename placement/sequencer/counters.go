package sequencer

import (
	"sync/atomic"
)

// Counters holds a node's monotonically increasing metrics.
type Counters struct {
	// Claims counts how often this process has become the owner of the placement group. Rejected
	// counts its failed proposals to change the owner or the number of reserved revisions.
	Claims, Rejected atomic.Uint64
	// Confirmations and ConfirmationFailures count the successful and failed quorum rounds that
	// confirm the sequencer, with votes or a ReadIndex.
	Confirmations, ConfirmationFailures atomic.Uint64
	// Served counts the responses with a revision. It rises while the cluster is in use.
	Served atomic.Uint64
	// Windows counts the applied changes of the revision window (the revisions that the sequencer
	// has reserved). WindowWaits counts how often a caller had to wait for the window to be
	// extended.
	Windows, WindowWaits atomic.Uint64
	// Parked counts requests that had to wait for a confirmation or for more revisions to be
	// reserved. Repeated counts duplicate requests that got their earlier response again.
	// NotServing counts requests that arrived after this member claimed the sequencer role but
	// before it began serving.
	Parked, Repeated, NotServing atomic.Uint64
	// Messages counts messages to the sequencer, and Resent counts their retries. Late counts
	// responses that were dropped because no caller was waiting for them.
	Messages, Resent, Late atomic.Uint64
	// Malformed counts frames that could not be decoded.
	Malformed atomic.Uint64
}

package sequencer

import (
	"slices"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/shard/ownership"
)

// savedResponse is a response to a request for revisions. It is kept so that a retry gets the same
// revisions. A rejected request is recorded with a count that is lower than the requested number of
// revisions.
type savedResponse struct {
	incarnation, number uint64
	first, count        int64
}

// savedResponses holds the responses that one member may not have received yet. They belong to one
// incarnation and have consecutive numbers.
type savedResponses []savedResponse

func (s savedResponses) find(a Request) (savedResponse, bool) {
	for _, saved := range s {
		if saved.incarnation == a.Incarnation && saved.number == a.Number {
			return saved, true
		}
	}
	return savedResponse{}, false
}

// inOrder reports whether a request may be answered now. It may not if the member has already
// received its response, or if it follows a request that has no response yet.
func (s savedResponses) inOrder(a Request) bool {
	if a.lane != MainLane || len(s) == 0 || s[0].incarnation != a.Incarnation {
		return !a.follows
	}
	return a.Number >= s[0].number && (!a.follows || a.Number <= s[len(s)-1].number+1)
}

// add saves the response to a new request, and drops those that the member must have received.
func (s savedResponses) add(a Request, first, count int64) savedResponses {
	keep := 0
	if a.follows {
		invariants.Assert(len(s) > 0 && s[len(s)-1].number+1 == a.Number, "sequencer: a request overtakes its predecessor")
		keep = min(len(s), ownership.MaxOverlap-1)
	}
	return append(slices.Delete(s, 0, len(s)-keep), savedResponse{a.Incarnation, a.Number, first, count})
}

// followsParked reports whether a request must wait for its predecessor in the queue.
func followsParked(queue []parked, from uint64, a Request) bool {
	return a.follows && slices.ContainsFunc(queue, func(p parked) bool {
		return p.from == from && p.ask.lane == MainLane && p.ask.Incarnation == a.Incarnation && p.ask.Number+1 == a.Number
	})
}

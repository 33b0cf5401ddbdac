package authstate

import (
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Resendable returns a function that reports whether the command with the given ID can safely be
// sent again after a lost response. Call Resendable on a state from before the first attempt. Pass
// an up-to-date state to the returned function.
//
// The state remembers only the last maxRecent commands. So a missing ID proves that the command was
// not applied only as long as the state still remembers the commands from before the first attempt.
// Half of the capacity is kept in reserve for commands that are applied between the check and the
// next attempt.
func (s *State) Resendable(id uint64) func(now *State) bool {
	return func(now *State) bool {
		at := now.position(id)
		if at < 0 && len(s.recent) > 0 {
			if at = now.position(s.recent[len(s.recent)-1].Id); at < 0 {
				return false
			}
		}
		return len(now.recent)-at <= maxRecent/2
	}
}

// position returns the index of the command with the given ID in s.recent, or -1 if it is not
// there.
func (s *State) position(id uint64) int {
	return slices.IndexFunc(s.recent, func(o *kvdpb.AuthOutcome) bool { return o.Id == id })
}

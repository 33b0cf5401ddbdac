package authstate

import (
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Resendable returns a function that reports whether the command with the given ID can safely be
// sent again after a lost response. Call Resendable on a state from before the first attempt. Pass
// an up-to-date state to the returned function.
//
// A resend is safe only if the state would detect it as a duplicate, and the state remembers only
// the last maxRecent commands. So the function returns false once the first attempt could be
// forgotten soon. It uses half of maxRecent as the limit, because more commands may be applied
// between the check and the resend.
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

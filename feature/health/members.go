package health

import (
	"slices"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// AllMembers returns the members of a status, including those that are being removed.
func AllMembers(s *kvdpb.StatusResponse) []*kvdpb.MemberStatus {
	all := slices.Clone(s.Members)
	for _, r := range s.Removals {
		if r.Status != nil {
			all = append(all, r.Status)
		}
	}
	return all
}

package backup

import "slices"

// candidates returns the members that may have a surviving replica.
func (s *Saver) candidates() []uint64 {
	members := s.cfg.Cluster.View().Everybody()
	if s.cfg.Connected != nil {
		members = slices.Concat(members, s.cfg.Connected())
	}
	slices.Sort(members)
	return slices.Compact(members)
}

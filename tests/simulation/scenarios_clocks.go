package simulation

import "time"

// setClocksBack stops a member while the other members' clocks are a day ahead, and restarts it
// after they have been corrected.
func setClocksBack(s *spread) {
	s.awaitService(s.members)
	stopped := s.members[1]
	s.Note("FAULT clock-jump of the other members, then stop: %s", stopped.Name)
	for _, m := range s.others(stopped) {
		m.SetWallClock(24 * time.Hour)
	}
	stopped.Stop()
	s.awaitService(s.others(stopped))
	s.heal()
	s.awaitSpread()
	s.awaitService(s.members)
}

package lessor

import "github.com/kvd-io/kvd/internal/room"

// leaseBytes is the memory that is charged for one lease on its owner.
const leaseBytes = 512

// admit returns an error if the tenant has no memory for another lease. Leases that exist are never
// dropped, even if a new owner has less memory for them.
func (s *Lessor) admit() error {
	if s.memory == nil {
		return nil
	}
	return s.memory.Grow(leaseBytes, room.ForState)
}

// syncMemory sets the charge against the tenant's memory budget to match the current number of
// leases, including grants in flight.
func (s *Lessor) syncMemory() {
	if s.memory != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		count := len(s.mu.leases)
		for id := range s.mu.busy {
			if s.mu.leases[id] == nil {
				count++
			}
		}
		s.memory.Set(leaseBytes * int64(count))
	}
}

package lessor

import "github.com/kvd-io/kvd/internal/admission/memlimit"

// leaseBytes is the number of bytes that one lease is charged to the tenant's memory budget, on the
// member that owns its record.
const leaseBytes = 512

// admit charges a new lease to the tenant's memory budget, and returns an error if the budget is
// exhausted. Existing leases are never dropped, even if a new owner of the shard has less memory
// for them.
func (s *Lessor) admit() error {
	if s.memory == nil {
		return nil
	}
	return s.memory.Grow(leaseBytes, memlimit.ForState)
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

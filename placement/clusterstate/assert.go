//go:build !invariants

package clusterstate

// AssertState checks the inexpensive invariants after each entry. Builds with the tag "invariants"
// check all of them.
func AssertState(s *State) error { return s.checkCheap() }

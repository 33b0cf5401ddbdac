//go:build !invariants

package mvcc

// invariants is true if expensive consistency checks are compiled in.
const invariants = false

func assert(bool, string) {}

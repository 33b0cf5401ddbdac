//go:build invariants

package mvcc

// invariants is true if expensive consistency checks are compiled in.
const invariants = true

// assert panics if an invariant is violated.
func assert(ok bool, what string) {
	if !ok {
		panic("mvcc: invariant broken: " + what)
	}
}

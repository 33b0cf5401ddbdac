// Package invariants supports assertions that are too expensive or too strict for production.
//
// Two build tags compile them in. The simulator sets "invariants", which also enables the expensive
// checks of Pebble, mvcc and placement/clusterstate. make test sets "kvd_invariants", which enables
// only this package, so that the tests reuse the build of Pebble from make build.
//
// Guard each assertion with Enabled, so that other builds do not evaluate its arguments:
//
//	if Enabled {
//		s.checkLocked()
//	}
//
// An assertion checks an invariant that the calling package documents. It must have no side
// effects, and no input from a client, a peer or a disk may be able to fail it.
//
// A pooled object has one owner at a time, which its comment names. The owner passes it through
// Recycle, RecycleChan or Poison when it releases it, so that a use after release fails in tests.
package invariants

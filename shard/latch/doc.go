// Package latch orders the requests of one shard that touch the same keys. Conflicting requests run
// in arrival order, and requests that do not conflict never wait for each other.
//
// # How it works
//
//  1. A request acquires all its latches at once, under one lock, which fixes its position in the
//     order. It then waits for every earlier request that conflicts with it. Two requests conflict
//     if they overlap and at least one of them writes. No request waits for a later one, so there
//     is no deadlock.
//  2. Waiting is passive. Each request counts its blockers, and each holder lists its waiters. The
//     release that removes the last blocker calls the waiter back, after dropping the lock.
//  3. A latch on a single key is found by hash. Keys are also kept sorted, so that a range latch
//     can find the keys inside it. Range latches are rare. They are kept in a tree ordered by start
//     key, which is scanned up to the key in question.
//  4. On a single key, a request only needs to wait for the last writer, or for the readers that
//     came after that writer, because those wait for everything before them. A queue of n writers
//     therefore needs n links instead of n squared.
//  5. A waiting request that is canceled keeps its position (as a ghost), and releases itself once
//     it is no longer blocked. This keeps point 4 true.
//
// [Manager.Absorb] lets a holder take over the latches of the request that is next in line, so that
// both can be committed together. [Manager.Merge] does the same for two holders.
// [Manager.TryAdd] gives a holder further latches if they are free.
//
// A [Wait] lets a request wait for its latches until its context ends.
//
// [Manager.WaitWriters] waits for the requests that hold a write latch at the time of the call. It
// takes no position in the order and blocks no other request. This is enough for linearizable
// reads, because a write that is still waiting for its latches has not asked for a revision yet.
//
// Rejected alternatives: linking to every earlier request on a key is quadratic on a hot key, and
// removing canceled requests from the middle of the order would make their waiters inherit their
// blockers.
//
// # How the invariants are checked
//
// Each grant asserts that no conflicting latch is held (invariants.go).
// TestLatchManagerMatchesReferenceModel checks the arrival order and that no request waits without
// a conflict.
package latch

// Package history reads keys as they were at an earlier revision or time, and restores them to that
// state.
//
// [NewService] serves the reads. It applies the same permissions and rate limits as a range
// request. Compacted revisions also need the root role.
//
// [NewUndo] restores a key or a range of keys, from history or from a backup. It computes a plan,
// and then writes it. The caller needs read and write permission for all of these keys.
//
// # How an undo works
//
// An undo has two revisions, To and Until. It compares the states at both. Each key that differs
// gets its value from To, provided that the key has not changed since Until. An undo is therefore
// defined by its [Request] alone, and no state is kept between [Look], which returns the plan, and
// [Write]. Both states are read in key order and merged, so their size does not matter.
//
// Write touches no key that is not in the plan. It skips, and reports, keys that another client has
// changed since Until and keys whose lease has expired. The plan leaves out keys that are attached
// to a live lease, because deleting one can give a lock to a second client.
//
// # Revisions
//
// Up to 4,000 keys and 8 MiB are written in one revision. Larger undos are written in atomic parts
// of 1,000 keys, because a large transaction blocks other writes for seconds. Other clients may
// write between the parts. To reverse such an undo without reverting their writes, a user runs a
// second undo with [Request.WrittenByUndo].
//
// Kubernetes objects, which are recognized by their values (object.go), get one revision each, and
// owners are written before their dependents (owners.go):
//
//   - An API server resumes a watch after the last revision that it has seen, so it would miss the
//     rest of a shared revision.
//   - The garbage collector deletes objects whose owner it cannot find.
//   - A deleted namespace is written last: while it is missing, controllers create nothing in it.
//   - A terminating namespace is written first: Kubernetes deletes whatever is restored in it.
//     It is written even if Kubernetes has updated it since Until.
//
// Kubernetes marks an object for deletion before it deletes the key. Such an object counts as
// deleted, and [FindDeletion] finds the write that marked it. An object whose pods a terminating
// namespace has rejected is deleted and written again (stalled.go).
//
// # Undo into etcd
//
// With an [Etcd] as the store, kvctl runs the same planner and writer in its own process. The
// revisions that etcd has compacted come from a [Copy], which is a standby or its backup. A copy
// has etcd's revision numbers, which [Etcd.Verify] checks first. It may lag, because the revisions
// that it lacks are read from etcd. Parts have up to 128 keys, and [Request.Reverses] reverses an
// undo.
//
// # Invariants
//
// Every write is guarded by a compare. At most one part is in memory. What an undo writes does not
// depend on the clock.
//
// # Related packages
//
// The store retains the history: see placement/clusterstate/history.go,
// placement/clusterstate/times.go and router/past.go. The commands are in cmd/kvctl/historycmd.
// Package undotest has a store for tests.
package history

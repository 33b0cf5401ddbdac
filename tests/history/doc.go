// Package history records the requests and responses of a cluster's clients, and checks whether a
// single etcd could have produced those responses.
//
// It owns the recorded operations and watches ([Recorder], [Operation], [Watch]), a model of etcd's
// whole state ([State], [State.Apply]), and two checkers: [Check] for requests and [Validators] for
// watches. It starts no processes and injects no faults. Package tests/chaos does that.
//
// # Checking requests
//
// Checking linearizability is hard when the order of operations has to be guessed. Here no guessing
// is needed: etcd reports the revision of every write and read, so a correct store reveals the only
// order that can explain its history. [Check] therefore works by revision:
//
//  1. The [Log] holds the events of each revision, as seen by watches of the whole key space. If
//     members disagree about it, the check fails immediately.
//  2. The log is replayed into one [State] per revision. Each acknowledged write must match the
//     result of applying its request to the previous state, with the same events and the same
//     response. Each successful read must match the state at the revision that it reports. This
//     includes serializable reads and reads of old revisions, which may be stale but must be exact.
//  3. Every revision in the log belongs to exactly one write: an acknowledged one, or one whose
//     outcome its client did not learn. The latter is identified by its unique values, or by
//     matching its expected effects. A rejected write must not appear. A lost, duplicated or
//     invented write is therefore always detected.
//  4. Revision order must respect real time: a request that was sent after another one returned
//     must be ordered after it. Writes with an unknown outcome have a call but no return.
//  5. Porcupine checks the same history independently, without the log: its model starts empty and
//     executes the requests itself. Writes with an unknown outcome get the revision found in step
//     3, as in etcd's own robustness tests, so the search rarely has to backtrack.
//
// # Checking watches
//
// Each of etcd's watch guarantees has its own validator, so that a failure has a name: filter,
// ordered, unique, atomic, reliable, resumable, bookmarkable, prev_kv, is-create. For each
// validator, validators_test.go has a planted bug that only that validator must find.
//
// # What it must never do
//
// It must never pass a history because a check was inconclusive. It is an error if Porcupine cannot
// finish, or if the log does not cover an operation.
package history

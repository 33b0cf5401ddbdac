// Package chaos injects faults into a running cluster while clients use it, heals the cluster, and
// checks that no data was lost, no response was wrong, and everything works again.
//
// One [Run] is a round. It starts a cluster of real members, runs recorded clients against all of
// them ([history.Recorder]), injects faults one at a time and sometimes two at once, and heals
// everything. It then checks, in this order:
//
//  1. Every member serves reads and writes on every shard within 10 seconds.
//  2. Every watch has caught up.
//  3. The replicas have equal hashes.
//  4. Goroutines, file descriptors and memory are back near their earlier levels.
//  5. No member has exited unexpectedly or panicked.
//  6. The history passes [history.Check], and its watches pass [history.Validators].
//
// The seed determines the round's plan: the cluster layout, the faults, their targets and
// durations, and every client's requests. The timing of processes, disks and networks is not
// deterministic, so a seed replays the same plan but not the same interleaving. A plan that failed
// once usually fails again within a few tries.
//
// A fault targets a role: the owner of some shard, the sequencer, the owner of the shard that
// records most commit decisions of cross-shard transactions, or any member. The role is resolved to
// a member when the fault is injected. Only disk faults need privileges, for a loop mount. If the
// machine does not allow that, the round reports it and continues without disk faults.
//
// The package only terminates processes that it started. It leaves nothing behind unless a round
// fails. In that case it keeps the members' directories and the recorded history, and the error
// gives their location.
package chaos

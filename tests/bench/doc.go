// Command bench compares kvd with etcd and with an empty server, side by side on one machine.
//
// The same load generator drives three kinds of system: etcd built from its own module, kvd with
// one or more shards, and an empty gRPC server. The empty server decodes the same requests and
// encodes the same responses but stores nothing, which shows the ceiling that gRPC sets on this
// machine. With three members, each system has three processes.
//
// A cell is one operation at one number of clients, connections and members. It is measured in
// rounds. In each round every system runs once, in rotating order, while the others are frozen
// (SIGSTOP) so that their heartbeats use no CPU. Before the first round, each system is left alone
// until its background work from loading and splitting has finished. Ratios are computed within a
// round, and the median over the rounds is reported. A round in which other programs used more than
// a tenth of the machine's CPU is repeated, a bounded number of times.
//
// Server CPU per operation is the user and system time of all member processes during the
// measurement, divided by the operations that completed in it. Unlike throughput, it does not
// depend on how much CPU the load generator leaves over, so it is the more reliable figure.
//
// # The gate and the published figures
//
// A floor is a performance threshold that kvd must meet, expressed as a ratio to etcd (floors.go).
// The most important cells are predefined, in groups that share their clusters (groups.go). The
// -floors flag measures the cells that have a floor. The -figures flag measures all predefined
// cells and checks the same floors. It saves the results of each finished group, together with a
// description of the build and the machine (results.go). The -render flag turns the saved results
// into the tables of docs/performance.md and the README's chart (page_tables.go).
//
// A published value is a system's median over the rounds, and a published ratio is the quotient of
// two such values, so that readers can check it. Floors apply to the median of the ratios within
// rounds, which is less sensitive to a machine whose speed drifts.
//
// The numbers of round trips and disk syncs per request are not checked here. The scenarios
// round-trips and concurrent-puts in tests/simulation check them, because virtual time makes those
// counts exact.
//
// # Other benchmarks
//
//   - etcd-tool: the commands of etcd's own tools/benchmark (etcdtool.go).
//   - restart: the time from starting all members of a large store until all of them respond.
//   - kill: the failover time after kill -9 of the member that leads everything.
//   - snapshot: the cost of saving and restoring a snapshot.
//   - list: the disk space of a large store, and how quickly its first keys are listed after a
//     restart. Like idle, it first waits until the members have finished their background work.
//   - idle: the CPU use of members without clients.
//   - sizes: puts with several value sizes, each size on fresh members.
//   - kubernetes: searches for the number of simulated Kubernetes nodes that a store can support.
//     capacity.go has the search, kubeworld.go the stored objects, kubeapi.go the API servers'
//     requests, and kubeload.go the workload.
//   - keys-only: requests that need no values, over keys with large values: a keys-only range, a
//     count, a compare, a range delete, and the revocation and expiry of a lease.
//   - save: the time to save a snapshot of keys with large values.
//   - memory: the memory of fresh members under puts from 1,000 clients.
//   - overload: throughput at twice the sustainable load, and latency after an overload and after a
//     stalled peer link (overload.go). Each workload runs once, on fresh members with a CPU quota.
//   - large: grows a store of Kubernetes-like objects to -large-size, and then lists, restarts,
//     replaces a member, saves, restores and compacts. The systems run one after the other, once.
//     A step that does not fit on the disk is skipped. The cell fails if a request to kvd fails, an
//     object or a watch event is missing, or a shard is not split.
//   - steady: the rate of Kubernetes-like writes at the end of a long run with watches and
//     compactions, on shards of a realistic size (steady.go). The systems run one after the other,
//     once.
//   - corners: the time and CPU time of single operations through gRPC, the JSON gateway and the
//     command line, on a small store, on many keys and on large values (corners_ops.go).
//
// # Scale-out
//
// The subcommand "scale" has its own flags. It measures how throughput grows with the number of
// members (scale.go), each on an emulated machine (scale_machines.go). docs/internals/testing.md
// describes the method.
//
// # Values
//
// By default, values repeat one byte, except that the put cells write random bytes. Where
// compression matters, the values are more realistic. The list benchmark uses JSON-like documents.
// The sizes and kubernetes benchmarks, and stores with several versions per key, use objects that
// are half incompressible. Purely random values would be unfair to a store that compresses, and
// pure text would be unfair to a store that does not.
//
// # Options
//
// With -rtt, a proxy in this process delays the peer links of etcd and kvd alike, after the keys
// are loaded. Use a multiple of the number of members for -conns, so that each member gets the same
// load.
//
// Ten clients share each connection. In cells with a single client, that client connects to a
// follower. Two results are so close to their floors that noise can decide the outcome: a single
// client's puts on 8 shards, and keys-only ranges.
//
// With -sync, strace delays each fsync. strace itself stops the calling thread for tens of
// microseconds each time. Its CPU time counts as interference from other programs.
//
// With a memory limit, every member of every system runs in its own control group from the start.
// These groups are children of the benchmark's own group, so its limits also apply to them, and
// they are removed at the end. A member that exceeds the limit ends the run.
//
// The benchmark must only use loopback, and must leave no process or data behind.
package main

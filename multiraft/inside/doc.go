// Package inside contains all code that bypasses Dragonboat's public interface. Only package
// multiraft uses it.
//
// Each workaround exists because there is no public alternative, and each has a test that fails if
// another version of the library behaves differently. If an internal name disappears, kvd does not
// start, unless the name belongs to a setting or to the host name.
//
//	settings.go   sets sizes and intervals through linker names: the defaults take 1.1 MiB of heap
//	              per idle replica and stall writes, and the only alternative is a settings file
//	elsewhere     hides such a file from Dragonboat, by leaving the directory during initialization
//	clock.go      lets kvd deliver ticks: Dragonboat ticks all replicas at the same instant
//	queues.go     sizes a replica's queues to what it needs
//	engine.go     notifies an apply worker of a new replica again, since it may miss the first call,
//	              and keeps a worker from scanning all its groups after a spurious wakeup
//	starts.go     notifies workers of many starts at once: they list all replicas on each notification
//	open.go       ends Dragonboat's clock, and its monitor, which can stop the wrong replica
//	messages.go   sends raft's internal messages to a local replica, so that elections start when kvd
//	              knows that a leader is needed instead of when a timer expires
//	reads.go      discards the reads that a sole voter would wait for forever
//	steps.go      makes several proposals share one step, so that Raft cannot drop only some of them
//	breakers.go   moves the circuit breakers from the wall clock to the monotonic clock
//	hostname.go   removes the host name from paths and a flag file, because containers change it
//
// The tests need running groups, so they are in package multiraft: the tests of settings, the
// clock, waking, restarts, campaigns, failover, reads and the host name. The
// simulator's scenario snapshot-and-clock tests the circuit breakers.
//
// The package must never decide when to act. It provides mechanisms, and each caller explains why
// its use is safe.
package inside

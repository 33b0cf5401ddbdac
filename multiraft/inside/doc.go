// Package inside holds all that reaches into Dragonboat past its public interface. Package
// multiraft alone uses it.
//
// Each reach is here because there is no public way, and each has a test that fails when another
// version of the library means something else. Where a name is gone kvd does not start, unless it
// is that of a setting or of the host's name.
//
//	settings.go   sizes and intervals, variables by their linker names: the defaults take 1.1 MiB of
//	              heap for each idle replica and stall writes, and a file is the only other way
//	elsewhere     the folder that Dragonboat reads such files from, before any code of kvd's runs
//	clock.go      ticks come from kvd: Dragonboat gives each one to all replicas at the same moment
//	queues.go     the queues of a replica are as long as it needs them
//	engine.go     an apply worker is told of a new replica once more: it may miss the first call;
//	              and no worker looks at all its groups because it was woken for nothing
//	starts.go     workers hear of many starts at once: they list all replicas at each
//	monitor.go    Dragonboat's monitor is dismissed: it does the same, and stops wrong replicas
//	open.go       when clock and monitor have begun, which only their stacks tell
//	messages.go   raft's own messages to a local replica: elections begin when kvd knows that a
//	              leader is needed, not when a timer runs out
//	hostname.go   paths and a flag file hold the host's name, which containers change
//
// Their tests need running groups, and are those of package multiraft: of settings, rest,
// waking, restarts, campaigns, succession and the host's name.
//
// What it must never do: decide when. It knows how, and whoever calls it argues why that is safe.
package inside

// Package syncutil runs tasks that may block, such as disk reads, on a bounded number of
// goroutines.
//
// Goroutines start one at a time: each one starts the next if work is left when it begins to run.
// So tasks that block overlap, and a burst of short tasks shares a few goroutines. A goroutine
// exits when it finds no work.
//
// # MERGED internal base notify
//
// Package notify wakes a goroutine that waits on a channel, without ever blocking the caller.
package syncutil

// Package workers runs tasks that may block, such as disk reads, on a bounded number of goroutines.
//
// Goroutines start one at a time: each one starts the next if work is left when it begins to run.
// So tasks that block overlap, and a burst of short tasks shares a few goroutines. A goroutine
// exits when it finds no work.
package workers

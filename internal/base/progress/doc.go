// Package progress detects stalled work: some work has started, and none has finished for a long
// time. Being idle does not count as a stall, however long it lasts.
//
// It must never block, or cost more than a few atomic operations per unit of work.
package progress

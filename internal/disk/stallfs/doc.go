// Package stallfs detects a disk that has stopped completing writes. It must never delay or change
// an operation.
//
// Pebble's own health check starts a goroutine and a ticker for each open file, which a member with
// thousands of idle stores cannot afford.
package stallfs

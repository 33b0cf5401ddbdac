// Package overlay generates the build overlay (go build -overlay) for the simulator's test binary.
//
// The overlay edits a few files of Go's standard library, for two purposes. It makes a random seed
// determine the order of goroutines, select cases, timers and map iterations. It also assigns each
// goroutine to a simulated process, which has its own clocks and system calls.
//
// The overlay also edits kvd's own source, to reintroduce known bugs and to lower size limits. The
// repository's files are not changed, and the real kvd binary is never built with the overlay.
//
// The edits are written for one release of Go. The text that an edit replaces must occur exactly
// once. Otherwise generation fails with an error that names the file and the text.
package overlay

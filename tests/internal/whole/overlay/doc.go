// Package overlay generates the build overlay (go build -overlay) for the simulator's test binary.
//
// The overlay edits a few files of Go's standard library, so that a seed decides the order of
// goroutines, selects, timers and maps, and so that goroutines belong to simulated processes with
// their own clocks and system calls. It also edits kvd's own source, to put known bugs back and to
// shrink limits. The repository's files are not changed, and kvd itself is never built with it.
//
// The edits are written for one release of Go. Each must match exactly once, or generation fails
// with an error that names the file and the text.
package overlay

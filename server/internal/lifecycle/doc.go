// Package lifecycle shuts down the components of a host or cluster in the reverse order of their
// startup, including after a startup that failed halfway.
package lifecycle

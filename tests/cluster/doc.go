// Package cluster runs real kvd or etcd members as local processes, for tests, the demo and the
// benchmark.
//
// It owns the processes that it starts, their directories and their ports. Every member listens on
// loopback only, or in a private network (machines.go). It keeps its data and log in its own
// directory under one base directory. Members exit with the program that started them, even if that
// program panics or is killed, because the kernel sends them SIGKILL (see spawn). The package only
// terminates processes that it started, by process ID.
//
// Members are configured with etcd's own flags and environment variables, so that the same suite
// can run against etcd. If a test of shared behavior fails on etcd, the test is wrong.
//
// Every wait is for a condition, such as a log line, a health check response or a process exit. It
// takes a context, and returns early with the end of the member's log if the process has exited.
// Nothing in this package sleeps for a fixed time.
package cluster

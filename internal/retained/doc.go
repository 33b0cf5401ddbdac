// Package retained lets a client watch the history that kvd retains below the compaction revision.
// The request is a gRPC header of etcd's Watch call, which etcd and older releases ignore.
package retained

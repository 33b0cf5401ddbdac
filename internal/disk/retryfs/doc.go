// Package retryfs is a file system wrapper for stores that must keep running when the disk is full
// or the process is out of file descriptors. An exhausted disk quota counts as a full disk.
//
// A store that cannot write its log or its manifest has to terminate the process. Such a write
// therefore blocks here while a callback frees up resources, and is then retried. To the store, a
// full disk looks like a slow disk. Compaction can be postponed, so it gets the real error after
// one attempt to free space, and releases what it had written.
//
// It must never hide any other error, and never retry a failed sync.
package retryfs

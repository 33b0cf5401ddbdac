// Package files changes a data directory from etcd's to kvd's, and back. Every change can be
// interrupted and repeated, and at no time can both servers start on the directory.
//
//	member       etcd's data, or after the fence a regular file, which keeps etcd from starting
//	etcd-member  etcd's data after the fence, until Finish deletes it
//	adoption     the Record, and the snapshot file until the store is built
//	kvd-undone-* kvd's data after Undo, which only the operator deletes
//
// With --wal-dir, etcd's log files stay where they are, and kvd uses a subdirectory next to them.
// The package never writes to etcd's files.
//
// Apart from etcd's files in Finish, the package deletes only what kvd has created. A file under
// one of kvd's names is an obstacle until the Record has a claim. Outside the data directory, the
// package deletes files only after it has ruled out that the data directory is a copy of their
// owner.
package files

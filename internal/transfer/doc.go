// Package transfer copies the files of a replica from one host to another, and tracks the progress.
// It knows nothing about Raft or about what the files hold. Package multiraft decides when to copy,
// and package mvcc implements [Store].
//
// The sender takes a [Checkpoint] and offers its file list. The receiver fetches the files in
// pieces into a [Staging] directory, which becomes the replica's database without being rewritten.
//
// The receiver does not fetch bytes that it already has. That one rule resumes an interrupted copy,
// even from a newer checkpoint, and sends a file that several shards share only once.
//
// # Invariants
//
//   - A staged file gets its final name only when it is complete, verified and durable. It is never
//     written again, so other stores may link to it.
//   - Local bytes are reused only if the sender reports the same hash for them.
//   - A copy starts only if its missing files fit next to those of all running copies. It fails
//     with ErrNoSpace before it reaches the disk reserve.
//   - A file that arrives corrupt is never blamed on the receiver. The sender checks its own file.
//   - Names, sizes and pieces from a peer are validated before they are used.
package transfer

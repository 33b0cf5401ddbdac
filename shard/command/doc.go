// Package command is the compact encoding of a batch of writes, the raft command that makes up most
// of a shard's log.
//
// A batch belongs to one period of ownership (epoch) and has a sequence number within it (seq). It
// holds transactions in increasing revision order. Each transaction carries its complete effects,
// so applying a batch needs no reads.
//
//	batch  = version(1) epoch seq count txn...
//	txn    = revision count effect...          revision: delta from the previous one
//	effect = flags key [detach] [create] [version] [lease] [value] [ended]
//	ended  = number create version lease value   the put that a deletion ends
//
// A version 2 batch holds commits of cross-shard transactions. A record follows each count, and is
// empty if the transaction is not such a commit. A commit's effects are followed by their positions
// in the whole transaction.
//
// A version 3 batch holds history copied from another store. Each effect is followed by its
// position, and its flags may indicate that earlier changes are missing.
//
// A first byte of 5 precedes a batch with bulk deletes, the only effects that are applied by
// reading the store:
//
//	effect = flags key end count lease
//
// A first byte of 6 precedes a batch without bulk deletes that is compressed as one S2 block. The
// original has at most 8 MiB.
//
// Numbers are unsigned varints. Keys and values are prefixed with their length. The first byte is
// the format version. No encoded kvdpb.ShardCommand starts with that byte, so both kinds of command
// can share a log ([IsBatch]).
//
// Decoding does not copy: keys and values alias the command's bytes, or the decompressed bytes. For
// any input, decoding never panics and allocates at most a fixed multiple of the input's [Size]. An
// unknown version is an error and is never skipped, because a replica that does not understand an
// entry must stop.
package command

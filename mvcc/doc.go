// Package mvcc is the multi-version store of one key range, built on Pebble. It stores every
// version of every key since the last compaction, the order in which they were written, and a few
// records for its caller. It knows nothing about raft, other ranges, the network or time.
//
// # What it owns
//
// An Engine holds what all stores of a member share: the block cache, the file cache, compaction
// slots, the memtable budget and background work. A Store is one directory. One goroutine (the
// shard's apply goroutine) writes to it in Batches, and any number of goroutines read from
// Snapshots.
//
// # Guarantees
//
//   - A batch is atomic, both for readers and across a crash. A reopened store is in the state
//     after some batch, and AppliedIndex identifies that batch. There is no write-ahead log:
//     unflushed data is lost in a crash and replayed from the raft log. After Flush, everything
//     before it is durable.
//   - A snapshot is a single instant. Its data, local records, AppliedIndex, LastRevision and
//     CompactRevision belong to the same batch, despite concurrent writes, compactions and garbage
//     collection.
//   - For every revision R from CompactRevision on, Get, Range, Count and Hash return the state at
//     R. Events returns every change from R on, in order, exactly once, and never only part of a
//     revision. Below CompactRevision they return ErrCompacted.
//   - Hash depends only on the agreed history. Replicas whose garbage collection has progressed
//     differently have the same hash, and the hashes of parts add up to the hash of the whole.
//     StateHash does not change when revisions below its own are compacted.
//   - Opening a store takes milliseconds, regardless of its size. No index is rebuilt.
//   - Seed, Checkpoint and ReadSnapshot build their result separately and then take effect in one
//     step. A crash before that step leaves the previous state.
//
// # Layout
//
// A version is a row with the key "key, zero byte, revision, length byte" (encoding.go). The
// Comparer sorts the revisions of a key in descending order. The newest version is therefore the
// first row with its prefix, and one seek finds it, helped by prefix bloom filters. Older versions
// follow it, and Pebble stores their values separately. The key schema (schema.go) stores the keys
// and revisions of a block as columns.
//
// When keys with many versions are read, their newest versions are cached in memory
// (newest_cache.go).
//
// Values of a few kilobytes or more are stored in separate files (values.go), which compactions do
// not rewrite, except after a split or when there are too many files. So are values from 512 bytes
// on, while most of them belong to keys that are rewritten often (rewritten.go). In other stores,
// large values that compress poorly stay uncompressed under heavy write load (compression.go).
//
// The revision index (revision, sub-revision -> key) gives the order of events. Apply writes rows
// and index entries without reading anything, because effects are complete. repeated_changes.go
// handles keys that change more than once within a revision.
//
// The store's own record (meta.go) is written with every batch and holds the store's progress.
// Readers take it from memory if no batch was being committed when they created their iterator, and
// otherwise read it from the data.
//
// A compaction only sets a revision in that record, and takes effect with its batch. That revision
// is the oldest one that the caller wants to keep, and may be lower than what clients are allowed
// to read. Garbage collection (Collect) happens later, locally and in small steps. It walks the
// revision index from where it last stopped, because only a key that has changed has old versions
// to remove. Disk space is reclaimed by Pebble's compactions, or by manual compactions in a store
// that gets few writes (reclaim.go). Both leave small amounts of garbage, which Erase removes.
//
// Keys are counted by in-memory counters, in buckets of about 500 keys (counters.go), so the count
// in every limited range response needs no scan. The counters are saved with the data for the next
// start (saved_counts.go). With the build tag "invariants", the package checks the counters against
// the data on every count. Lists at older revisions get counters of their own (count.go).
// Scans skip the runs of deleted keys that earlier scans have found (gaps.go).
//
// # What must never happen
//
//   - Bytes from a client, a peer or the disk make the package panic.
//   - Client bytes reach Pebble unencoded, as a key or as a bound. Pebble passes every bound to the
//     comparer.
//   - A read writes, waits for a writer, or waits for garbage collection.
//   - The name or meaning of anything on disk changes. The names of the comparer ("kvd.mvcc.v1"),
//     the key schema and the block property, and the row formats, are recorded in every table. A
//     new meaning needs a new name.
//
// A Batch error is permanent for its store: after a failed write or flush, the store rejects all
// further ones. Unless corruption caused the error, EngineOptions.OnFailure is called and the
// member must stop.
//
// # Corruption
//
// A missing, truncated or swapped file, an unreadable block and a checksum mismatch are all
// ErrCorrupt, and affect only one store (damage.go). The Open or the read that encounters
// corruption reports it. It is never skipped, because a manifest that is corrupt in the middle
// would otherwise show an older state of the database (manifest.go). Any data that can be read is
// correct, unless a file was swapped for a valid file of exactly the same size. Only a comparison
// of replicas finds that.
//
// # Dropped, staged and absorbed spans
//
// DropSpan deletes a span's rows immediately. A background cleanup (a sweep, see sweep.go)
// later removes the span's revision index entries, up to the revision of the drop.
//
// For a shard merge, Stage copies a neighbor's history into a span, and Absorb later makes that
// history part of the store (absorb.go). Stage therefore cancels any pending sweep of the span.
// Staged data must not be read, and callers only read spans that they hold.
//
// For a split, Seed creates the child's store (seed.go). That store starts as a copy of the parent
// that has dropped everything but the child's span, with sweeps pending for the dropped keys.
//
// # Copies
//
// Store.Copies sends the files of a checkpoint to another member (copy_send.go). The receiver
// verifies them and makes their directory its database (copy_receive.go).
// WriteSnapshot and ReadSnapshot copy the rows instead, if no checkpoint can be made.
//
// # Building directories
//
// Nothing in a directory is synced while it is being built. Once it is complete, all of it is
// synced, and only then is it renamed to its final name (buildfs.go).
//
// # Why splits share blob files
//
// Copying large values at each split would cost a growing member a quarter of its CPU time, and
// rewriting the files one by one would double their number. The stores copy their values later, in
// key order (sharing.go).
package mvcc

// Package backup saves the whole store as one file in etcd's snapshot format, and restores data
// directories from such files, whether kvd or etcd wrote them.
//
// # Saving
//
// A snapshot is consistent at one revision R across all shards, despite concurrent writes,
// compactions, splits and moves:
//
//  1. R is the current revision. Each shard's owner reports the raft index at which all its writes
//     up to R are applied, and confirms that no more can appear.
//  2. One replica of each shard is pinned at or after that index: the local replica if there is
//     one, otherwise a remote one over the bulk connection. A pin (mvcc.Pin) is a fixed view of a
//     replica. It holds files but no memory, and protects its history from garbage collection.
//  3. The pinned spans must cover all user keys, and none of them may have compacted anything that
//     R needs. If a split or compaction got in between, the save restarts with a new R, before it
//     has written anything. After this step, compactions no longer affect the save.
//  4. The shards are read one at a time in key order, and the rows are sorted by revision on disk
//     (extsort), because etcd's file is ordered by revision. The versions that survived a
//     compaction are scattered over the key space and are not in any revision index. If a replica
//     stops while it is being read, the save continues from another replica at the same key, also
//     if the shard has been split or merged since.
//  5. The pins are released. The sorted rows, which are all history from the compaction revision C
//     on, are encoded as a bbolt file while the client reads it (etcdfile.Stream).
//
// Merging the shards' revision indexes instead of sorting would need a lookup by key for each row.
// Granting a lease takes no revision, so the file includes a lease if a key in the file is attached
// to it.
//
// The client receives no rows until step 5. The first page is the same in all files
// (etcdfile.FirstPage), so it can be sent in the meantime. Nothing else can be sent early, because
// the start of a bbolt file records its root page and its length.
//
// Memory use is that of the sort buffers (see extsort), because a remote replica sends nothing
// until its turn. The sorted rows are the only temporary data on disk. The save fails before they
// reach the disk reserve (Config.SpareBytes).
//
// A Scan passes the rows of step 4 on without sorting them, for the continuous backup.
//
// # Saving without quorum
//
// If the cluster or one of its shards has no quorum, a member saves the best surviving replica of
// each shard, from any member that responds:
//
//  1. If there is a sequencer, R is the current revision, and the owners of the shards that have a
//     quorum confirm it as above. Otherwise R is the highest revision of any replica.
//  2. The members list their replicas. Without a confirmation, the best replica is the one that
//     would win a Raft election. It may still lack acknowledged writes, so the shard is reported as
//     a gap (File.Gaps).
//  3. The best replicas are pinned, including the entries that they have not applied (see
//     raft_tail.go). The members then list the cross-shard commits that they know.
//  4. If a transaction is committed, its prepared writes are included. If a replica has not
//     received its writes for such a transaction, the transaction's rows are left out (see
//     crossshard.Survivors.Audit). If a later write has changed one of its keys, the rows of all
//     shards end before it instead. If the history before it is compacted, all rows are saved.
//
// A partial transaction can be overlooked only if a member no longer knows the commits that another
// shard's replica has not reached (see crossshard.Ledger). The file's version names each of these
// defects (crossshard.SnapshotDefect).
//
// # Restoring
//
// See Restore. The new IDs are derived from the members, the token and the file's hash, so members
// of different restores cannot join each other.
//
// # What must never happen
//
//   - The file contains a row above R, or lacks a row above C.
//   - An incomplete file looks complete. The checksum is sent last to prevent this.
//   - A save blocks apply, a compaction, a split or stopping a replica.
package backup

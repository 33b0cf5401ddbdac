// Package logstore stores the raft logs, raft states and snapshot records of all replicas of a
// member in one Pebble database. It implements Dragonboat's raftio.ILogDB.
//
// It replaces Dragonboat's own log store for three reasons. First, that store syncs every update,
// even one that only advances the commit index, which raft does not need to persist. Such updates
// cause two of the three syncs that each replica makes per proposal. Second, it cannot be told to
// leave syncing to the operating system. Third, the location of its files depends on the host name.
//
// # Guarantees
//
//   - SaveRaftState returns after entries, terms, votes and snapshot records are durable. It uses
//     one sync for all replicas in the call. The exception is a leader's new entries on a slow
//     disk, which are durable before they commit (background.go).
//   - An update of only the commit index stays in memory, and is written with the replica's next
//     record of any kind, or on Close. As in etcd, the commit index on disk is therefore never
//     older than the last durable entry. The exception is an update that applies a membership
//     change. It is synced, so that a restart does not take the change back.
//   - Each write of SaveRaftState includes the lineage table, which detects rolled-back logs. The
//     table records the write's position before the call returns (lineage.go).
//   - A commit index that is read back is never below the replica's snapshot, because the snapshot
//     proves that its entries are committed.
//   - After a crash, a replica finds either a log without gaps from its snapshot on, or an error.
//   - A store that is corrupt or has lost files is not opened, and none of its data is dropped.
//     Only unacknowledged writes that a crash has torn are dropped. Types inspection and ledger
//     explain how the two cases are told apart. Corruption in tables, and in command files covered
//     by a snapshot, is reported by the read that encounters it.
//
// # Invariants
//
//   - A replica's state record holds the last index of its log. Entries beyond that index are left
//     over from an overwritten log and are never read.
//   - One goroutine at a time writes a replica's updates and reads its entries. Snapshot records
//     and truncation may come from other goroutines.
//
// # Format
//
// Keys are kind[1] shard[8] replica[8], followed by index[8] for entries. All numbers are
// big-endian, and Pebble's default comparer is used. The file "synced" in the same directory (the
// ledger) records how far Pebble's logs have been synced. From cluster compatibility level 4 on,
// large commands are stored in "*.cmds" files next to the write-ahead log, which costs one more
// sync per write. large_commands.go explains why a crash cannot lose such a command.
package logstore

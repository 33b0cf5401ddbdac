package config

import "time"

func (c *Config) featureOptions() []option {
	return []option{
		{name: "corrupt-check-time", group: groupFeatures, value: duration(&c.CorruptCheckTime),
			usage: "Interval between corruption checks, which compare the replicas of each shard. " +
				"With 0, each shard is checked every 10 minutes, or less often if checks are slow."},
		{name: "compact-hash-check-time", group: groupFeatures, value: duration(&c.CompactHashCheckTime),
			usage: "Same as --corrupt-check-time if the CompactHashCheck feature gate is enabled; " +
				"each check covers all uncompacted history. The shorter of the two intervals applies."},
		{name: "compaction-batch-limit", group: groupFeatures, value: integer(new(1000)),
			without: "old versions are garbage-collected in the background, paced by time and bytes",
			usage:   "Maximum revisions deleted in each compaction batch."},
		{name: "compaction-sleep-interval", group: groupFeatures, value: duration(new(time.Duration)),
			without: "old versions are garbage-collected in the background, paced by time and bytes",
			usage:   "Pause between compaction batches."},
		{name: "watch-progress-notify-interval", group: groupFeatures, value: duration(&c.WatchProgressNotifyInterval),
			usage: "Interval between progress notifications on idle watches."},
		{name: "warning-apply-duration", group: groupFeatures, value: duration(new(100 * time.Millisecond)),
			without: "requests are applied in batches; see --warning-unary-request-duration",
			usage:   "Log a warning if applying a request takes longer than this."},
		{name: "bootstrap-defrag-threshold-megabytes", group: groupFeatures, value: unsigned(new(uint)),
			without: "kvd does not need defragmentation",
			usage:   "Defragment at startup if that frees at least this many megabytes."},
		{name: "max-learners", group: groupFeatures, value: integer(&c.MaxLearners),
			usage: "Maximum number of learner members."},
		{name: "downgrade-check-time", group: groupFeatures, value: duration(new(5 * time.Second)),
			without: "kvd does not run etcd's downgrade check",
			usage:   "Interval between downgrade status checks."},
		{name: "snapshot-catchup-entries", group: groupFeatures, value: unsigned(&c.SnapshotCatchUpEntries),
			usage: "Number of raft entries per shard to keep for slow replicas when the log is truncated. " +
				"Fewer are kept if they are large."},

		{name: "force-new-cluster", group: groupUnsafe, value: boolean(&c.ForceNewCluster),
			usage: "Force a new single-member cluster from this member's data. Use only after the other members are permanently lost."},
		{name: "bump-revision", group: groupUnsafe, value: integer(&c.BumpRevision),
			usage: "With --force-new-cluster, raise the revision by this much and compact it, so that clients with watches list their " +
				"keys again. With -1, the new revision follows the clock, as after a restore. With 0, such clients can miss changes."},
		{name: "force-partial", group: groupUnsafe, value: oneOf(&c.ForcePartial, "refuse", "rewind", "keep"),
			usage: "What --force-new-cluster does if partial transactions cannot be reverted exactly. 'refuse' changes nothing, " +
				"'rewind' reverts all writes after the last whole revision, and 'keep' serves the data as it is."},
		{name: "unsafe-no-fsync", group: groupUnsafe, value: boolean(&c.UnsafeNoFsync),
			usage: "Disable fsync of the raft log. A process crash loses no data, but a machine crash or power loss can."},
	}
}

func (c *Config) kvdOptions() []option {
	return []option{
		{name: "read-mode", group: groupKvd, value: oneOf(&c.ReadMode, ReadModeLease, ReadModeQuorum),
			usage: "Has no effect, and is accepted so that existing configurations start. A quorum confirms every linearizable request."},
		{name: "initial-split-keys", group: groupKvd, value: keys(&c.InitialSplitKeys),
			usage: "Comma-separated keys at which to split a new cluster into shards, escaped as in Go strings (\\x00, " +
				"or \\x2c for a comma). Must be the same on all members."},
		{name: "adopt-etcd", group: groupKvd, value: boolean(&c.AdoptEtcd),
			usage: "Convert the data directory of a stopped etcd member in place, once all members run kvd with this flag. " +
				"With an empty directory, a member bootstraps a new cluster only once no initial member can have etcd's data."},
		{name: "block-cache-bytes", group: groupKvd, value: size(&c.BlockCacheBytes),
			usage: "Size in bytes of the block cache that all shards of this member share."},
		{name: "memtable-bytes", group: groupKvd, value: size(&c.MemtableBytes),
			usage: "Total memory in bytes for the memtables of all shards of this member."},
		{name: "disk-reserve-bytes", group: groupKvd, value: size(&c.DiskReserveBytes),
			usage: "Free disk space in bytes below which the member stores no more writes. " +
				"If no quorum has space, the NOSPACE alarm blocks writes until space is available again. " +
				"0 means 1 GiB or 5% of the disk, whichever is smaller. A negative value disables the check."},
		{name: "zone", group: groupKvd, value: text(&c.Zone),
			usage: "Failure domain of this member, such as a data center or a rack. " +
				"The replicas of a shard are placed in different zones if there are enough zones."},
		{name: "kubernetes-stateful-set", group: groupKvd, value: text(&c.KubernetesStatefulSet),
			usage: "Name of the Kubernetes StatefulSet that runs this member; " +
				"--name must be the pod's name. If the StatefulSet will not recreate the pod, " +
				"the member leaves the cluster before it exits."},
		{name: "enable-console", group: groupKvd, value: boolean(&c.EnableConsole),
			usage: "Serve the web console at /console/ on the client port. Requires the JSON gateway."},
	}
}

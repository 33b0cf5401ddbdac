package metrics

import (
	"strings"

	"github.com/kvd-io/kvd/internal/logging"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/version"
)

// kvdScalars lists kvd's own metrics without labels.
var kvdScalars = []scalar{
	{"kvd_shards", "The number of shards in the cluster.", gauge, func(s *snapshot) float64 { return float64(s.view.Map.Len()) }},
	{"kvd_shards_seeding", "The number of new shards that are being created by splits.",
		gauge, func(s *snapshot) float64 { return float64(len(s.view.Map.Seeding())) }},
	{"kvd_shards_owned", "The number of shards that this member owns and serves.", gauge, func(s *snapshot) float64 {
		return float64(s.replicas.phases[shard.PhaseServing] + s.replicas.phases[shard.PhaseSplitting] + s.replicas.phases[shard.PhaseMerging])
	}},
	{"kvd_shard_claims_total", "Total number of shard ownerships that this member has claimed.",
		counter, func(s *snapshot) float64 { return float64(s.replicas.stats.Claims) }},
	{"kvd_shard_ownerships_ended_total", "Total number of shard ownerships that this member served and then lost or released.",
		counter, func(s *snapshot) float64 { return float64(s.replicas.stats.Ended) }},
	{"kvd_router_follower_gets_total", "Total number of linearizable gets that this member served from a follower replica.",
		counter, func(s *snapshot) float64 { return float64(s.ranges.FollowerGets) }},
	{"kvd_shard_lease_renewals_total", "Total number of leadership confirmations that this member requested to renew read leases.",
		counter, func(s *snapshot) float64 { return float64(s.replicas.stats.LeaseRenewals) }},
	{"kvd_shard_commands_rejected_total", "Total number of commands rejected during apply because the shard's owner had changed.",
		counter, func(s *snapshot) float64 { return float64(s.replicas.stats.Rejected) }},
	{"kvd_shard_batches_resent_total", "Total number of write batches that were proposed again.",
		counter, func(s *snapshot) float64 { return float64(s.replicas.stats.Resent) }},
	{"kvd_shard_revision_alarms_total",
		"Total number of writes rejected because of their revision. Any value other than 0 indicates a bug.",
		counter, func(s *snapshot) float64 { return float64(s.replicas.stats.RevisionAlarms) }},

	{"kvd_cluster_level", "The cluster compatibility level, which determines the features that members may use with each other.",
		gauge, func(s *snapshot) float64 { return float64(s.view.Level()) }},
	{"kvd_history_start_time_seconds",
		"The unix time of the oldest readable revision, including history below the compaction revision; 0 if unknown.",
		gauge, func(s *snapshot) float64 {
			m, _ := s.view.Times().Of(s.view.HistoryFloor())
			return float64(m.UnixMillis) / 1000
		}},

	{"kvd_sequencer_epoch", "The sequencer's epoch, which increases with every change of sequencer.",
		gauge, func(s *snapshot) float64 { return float64(s.view.Ownership.Epoch) }},
	{"kvd_sequencer_window_end", "The end of the revision window: the first revision that the sequencer may not assign yet.",
		gauge, func(s *snapshot) float64 { return float64(s.view.WindowEnd) }},
	{"kvd_sequencer_claims_total", "Total number of times that this member claimed the sequencer role.",
		counter, func(s *snapshot) float64 { return float64(s.Counters.Claims.Load()) }},
	{"kvd_sequencer_renewals_total", "Total number of quorum rounds that confirmed the sequencer.",
		counter, func(s *snapshot) float64 { return float64(s.Counters.Confirmations.Load()) }},
	{"kvd_sequencer_renewal_failures_total", "Total number of quorum rounds that failed to confirm the sequencer.",
		counter, func(s *snapshot) float64 { return float64(s.Counters.ConfirmationFailures.Load()) }},
	{"kvd_sequencer_windows_total", "Total number of revision windows that were made durable.",
		counter, func(s *snapshot) float64 { return float64(s.Counters.Windows.Load()) }},
	{"kvd_sequencer_window_waits_total", "Total number of times that a request had to wait for a revision window.",
		counter, func(s *snapshot) float64 { return float64(s.Counters.WindowWaits.Load()) }},
	{"kvd_sequencer_parked_total", "Total number of requests that waited at the sequencer for a confirmation or a revision window.",
		counter, func(s *snapshot) float64 { return float64(s.Counters.Parked.Load()) }},
	{"kvd_sequencer_messages_total", "Total number of messages that this member sent to the sequencer.",
		counter, func(s *snapshot) float64 { return float64(s.Counters.Messages.Load()) }},
	{"kvd_sequencer_messages_resent_total", "Total number of messages to the sequencer that were retried.",
		counter, func(s *snapshot) float64 { return float64(s.Counters.Resent.Load()) }},

	{"kvd_raft_proposals_total", "Total number of proposals that this member appended to raft logs.",
		counter, func(s *snapshot) float64 { return float64(s.raft.Proposed) }},
	{"kvd_raft_entries_applied_total", "Total number of raft entries that this process applied.",
		counter, func(s *snapshot) float64 { return float64(s.raft.Applied) }},
	{"kvd_raft_read_indexes_total", "Total number of leadership confirmations that reads requested from raft.",
		counter, func(s *snapshot) float64 { return float64(s.raft.ReadIndexes) }},
	{"kvd_raft_appends_deferred_total",
		"Total number of raft appends that were dropped and resent later because this member's disk is slow and its " +
			"buffer was full.", counter, func(s *snapshot) float64 { return float64(s.raft.Deferred) }},
	{"kvd_raft_messages_withheld_total", "Total number of raft messages of idle groups that were suppressed.",
		counter, func(s *snapshot) float64 { return float64(s.raft.Withheld) }},
	{"kvd_raft_messages_repeated_total",
		"Total number of heartbeats and heartbeat responses that were repeated locally on behalf of a member that had " +
			"fallen silent.", counter, func(s *snapshot) float64 { return float64(s.raft.Repeated) }},
	{"kvd_raft_snapshots_restored_total", "Total number of raft snapshots that this member's replicas installed.",
		counter, func(s *snapshot) float64 { return float64(s.raft.Restored) }},

	{"kvd_store_stores", "The number of open stores.", gauge, func(s *snapshot) float64 { return float64(s.stores.Stores) }},
	{"kvd_store_unflushed_bytes", "The size of all memtables in bytes.",
		gauge, func(s *snapshot) float64 { return float64(s.stores.UnflushedBytes) }},
	{"kvd_store_cache_bytes", "The size of the block cache contents in bytes.",
		gauge, func(s *snapshot) float64 { return float64(s.stores.CacheBytes) }},
	{"kvd_store_cache_hits_total", "Total number of block cache hits.",
		counter, func(s *snapshot) float64 { return float64(s.stores.CacheHits) }},
	{"kvd_store_cache_misses_total", "Total number of block cache misses.",
		counter, func(s *snapshot) float64 { return float64(s.stores.CacheMisses) }},
	{"kvd_store_flushes", "The number of memtable flushes in the stores that are open.",
		gauge, func(s *snapshot) float64 { return float64(s.stores.Flushes) }},
	{"kvd_store_compactions", "The number of table compactions in the stores that are open.",
		gauge, func(s *snapshot) float64 { return float64(s.stores.Compactions) }},
	{"kvd_store_flush_seconds_total", "Total time spent flushing memtables, in seconds.",
		counter, func(s *snapshot) float64 { return s.stores.FlushTime.Seconds() }},
	{"kvd_store_flushed_bytes_total", "Total bytes of tables written by flushes, excluding large values.",
		counter, func(s *snapshot) float64 { return float64(s.stores.FlushedBytes) }},
	{"kvd_store_compaction_seconds_total", "Total time spent compacting tables, in seconds.",
		counter, func(s *snapshot) float64 { return s.stores.CompactionTime.Seconds() }},
	{"kvd_store_compacted_bytes_total", "Total bytes of tables written by compactions, excluding large values.",
		counter, func(s *snapshot) float64 { return float64(s.stores.CompactedBytes) }},

	{"kvd_client_connections", "The number of open client connections to this member.",
		gauge, func(s *snapshot) float64 { return float64(s.connections.Clients) }},
	{"kvd_client_connections_limit", "The maximum number of client connections, derived from the file descriptor limit.",
		gauge, func(s *snapshot) float64 { return float64(s.connections.MostClients) }},
	{"kvd_connections_refused_total",
		"Total number of connections to any port of this member that were rejected because no file descriptor was available.",
		counter, func(s *snapshot) float64 { return float64(s.connections.Refused) }},
	{"kvd_disk_ballast_bytes", "Disk space in bytes that this member reserves as ballast and releases when a disk is full.",
		gauge, func(s *snapshot) float64 { return float64(s.Ballast()) }},
	{"kvd_log_lines_dropped_total", "Total number of log lines that were dropped because a log output was blocked or failed.",
		counter, func(*snapshot) float64 { return float64(logging.Dropped()) }},
	{"kvd_damaged_replicas", "The number of this member's replicas that are damaged and have not been replaced yet.",
		gauge, func(s *snapshot) float64 { return float64(s.Corrupt()) }},
	{"kvd_fragile_groups",
		"The number of raft groups that would lose quorum if one more member failed, " +
			"although the cluster is large enough to tolerate that. Reported by the leader; 0 on other members.",
		gauge, func(s *snapshot) float64 { return float64(s.Fragile()) }},
	{"kvd_integrity_comparisons_total", "Total number of corruption checks of shards that this member owns.",
		counter, func(s *snapshot) float64 { return float64(s.compared) }},
	{"kvd_integrity_differences_total", "Total number of replicas that two consecutive corruption checks found to have diverged.",
		counter, func(s *snapshot) float64 { return float64(s.differed) }},

	{"kvd_backup_behind_seconds",
		"How long changes have been waiting to be stored by the continuous backup, in seconds. " +
			"Reported by the member that writes the backup; 0 on other members.",
		gauge, func(s *snapshot) float64 { return float64(s.archiver.GetBehindSeconds()) }},
	{"kvd_backup_problem",
		"1 if the continuous backup has lost files in the last day, or cannot store snapshots or remove expired files. " +
			"Reported by the member that writes the backup; 0 on other members.",
		gauge, func(s *snapshot) float64 { return float64(min(len(s.archiver.GetProblem()), 1)) }},
	{"kvd_backup_revision",
		"The revision up to which the continuous backup is complete. Reported by the member that writes the backup; " +
			"0 on other members.", gauge, func(s *snapshot) float64 { return float64(s.archiver.GetRevision()) }},

	{"kvd_watch_catchups", "The number of watch catch-ups that are currently reading history from disk.",
		gauge, func(s *snapshot) float64 { return float64(s.watches.Cohorts) }},
	{"kvd_watch_rounds_total", "Total number of rounds in which watches queried shard owners for their resolved revisions.",
		counter, func(s *snapshot) float64 { return float64(s.watches.Rounds) }},
}

var limitLabels = []string{"limit", "counts"}

// limitUses returns a function that exports one counter for each rate limit and each quantity that
// the limit restricts (requests, writes or bytes). The function count selects the counter's value.
func limitUses(count func(*kvdpb.LimitUse) uint64) func(*snapshot, func(float64, ...string)) {
	return func(s *snapshot, show func(float64, ...string)) {
		for _, l := range s.Limits() {
			for _, u := range l.Uses {
				show(float64(count(u)), l.Limit.Name, strings.ToLower(u.Measure.String()))
			}
		}
	}
}

const secondsOfDay = 24 * 60 * 60

// kvdVectors lists kvd's own metrics with labels.
var kvdVectors = []vector{
	{"kvd_server_version", "Which version of kvd is running. 1 for the label with the current version.",
		gauge, []string{"server_version"}, func(_ *snapshot, show func(float64, ...string)) {
			show(1, version.Version)
		}},
	{"kvd_certificate_days_left",
		"Days until a certificate of this member expires, by the setting that specifies its file. " +
			"Negative if it has expired, and 0 if it cannot be read.",
		gauge, []string{"setting"}, func(s *snapshot, show func(float64, ...string)) {
			for _, c := range s.Certificates() {
				show(float64(c.LeftSeconds)/secondsOfDay, c.Setting)
			}
		}},
	{"kvd_replicas", "The number of this member's replicas, by ownership phase.",
		gauge, []string{"phase"}, func(s *snapshot, show func(float64, ...string)) {
			for _, phase := range []shard.Phase{shard.PhaseFollowing, shard.PhaseClaiming,
				shard.PhaseWaiting, shard.PhaseServing, shard.PhaseSplitting, shard.PhaseMerging} {
				show(float64(s.replicas.phases[phase]), string(phase))
			}
		}},
	{"kvd_router_calls_total", "Total number of requests that this member sent to another member.",
		counter, []string{"To"}, func(s *snapshot, show func(float64, ...string)) {
			for _, l := range s.links {
				show(float64(l.Calls), hex(l.Member))
			}
		}},
	{"kvd_router_calls_in_flight", "The number of requests to another member that are waiting for a response.",
		gauge, []string{"To"}, func(s *snapshot, show func(float64, ...string)) {
			for _, l := range s.links {
				show(float64(l.InFlight), hex(l.Member))
			}
		}},
	{"kvd_router_calls_serving", "The number of requests from another member that this member is processing.",
		gauge, []string{"From"}, func(s *snapshot, show func(float64, ...string)) {
			for _, l := range s.links {
				show(float64(l.Serving), hex(l.Member))
			}
		}},
	{"kvd_router_ranges_total",
		"Total number of range reads served to clients, counted per shard, by where they were read: " +
			"the local owner, a local replica, or another member.",
		counter, []string{"read_by"}, func(s *snapshot, show func(float64, ...string)) {
			show(float64(s.ranges.Owned), "owner_here")
			show(float64(s.ranges.Copied), "own_copy")
			show(float64(s.ranges.Remote), "other_member")
		}},
	{"kvd_limit_used_total", "Usage of a rate limit by this member's clients, by what the limit counts: requests, writes or bytes.",
		counter, limitLabels, limitUses(func(u *kvdpb.LimitUse) uint64 { return u.Used })},
	{"kvd_limit_waited_total", "Total number of requests to this member that a rate limit delayed and that were then executed.",
		counter, limitLabels, limitUses(func(u *kvdpb.LimitUse) uint64 { return u.Waited })},
	{"kvd_limit_refused_total", "Total number of requests to this member that a rate limit rejected.",
		counter, limitLabels, limitUses(func(u *kvdpb.LimitUse) uint64 { return u.Refused })},
	{"kvd_peer_rtt_seconds", "The moving average of ping round trips to another member.",
		gauge, []string{"To"}, func(s *snapshot, show func(float64, ...string)) {
			for _, p := range s.peers {
				show(p.RTT.Seconds(), hex(p.Member))
			}
		}},
}

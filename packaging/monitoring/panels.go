package main

// row is one section of the dashboard: a heading and the panels below it.
type row struct {
	title  string
	panels []panel
}

// panel is one graph or single-value display in the dashboard.
type panel struct {
	title, help string
	// unit is Grafana's identifier for the unit of the values, such as "bytes".
	unit string
	// kind is the Grafana panel type: "timeseries" for a graph, or "stat" for only the latest
	// value.
	kind string
	// queries holds the panel's PromQL expressions, each with the legend for its series.
	queries []query
}

type query struct{ expr, legend string }

const (
	graph  = "timeseries"
	figure = "stat"

	// chosen is the PromQL label selector for the members that are selected in the dashboard's
	// variables.
	chosen = `job=~"$job",instance=~"$instance"`
	member = "{{instance}}"
)

// quantile returns a PromQL expression for a quantile of a histogram, per member. share is the
// quantile, such as "0.99".
func quantile(share, histogram string) string {
	return "histogram_quantile(" + share + ", sum by (le, instance) (rate(" + histogram + "_bucket{" + chosen + "}[$__rate_interval])))"
}

// rate returns a PromQL expression for a counter's per-second rate, summed by the labels in by.
// labels holds extra label matchers.
func rate(by, counter, labels string) string {
	return "sum by (" + by + ") (rate(" + counter + "{" + chosen + labels + "}[$__rate_interval]))"
}

func value(name string) string { return name + "{" + chosen + "}" }

var rows = []row{
	{"Cluster health", []panel{
		{"Members up", "Members that Prometheus can scrape.", "none", figure,
			[]query{{`sum(up{job=~"$job"})`, "up"}}},
		{"Members without a leader", "A member has no leader when it cannot reach a quorum.", "none", figure,
			[]query{{`count(etcd_server_has_leader{job=~"$job"} == 0) or vector(0)`, "without"}}},
		{"Alarms", "NOSPACE: the quota or the disk is full. CORRUPT: a replica has diverged.", "none", figure,
			[]query{{`sum(max by (alarm_type, server_id) (etcd_debugging_server_alarms{job=~"$job"})) or vector(0)`, "alarms"}}},
		{"Damaged replicas", "Replicas with corrupt data that have not been replaced yet.", "none", figure,
			[]query{{`sum(kvd_damaged_replicas{job=~"$job"})`, "damaged"}}},
		{"Compatibility level", "The level is raised once all members run a release that supports the next one.", "none", figure,
			[]query{{`min(kvd_cluster_level{job=~"$job"})`, "level"}}},
		{"Quota in use", "Writes are rejected at 100%.", "percentunit", figure,
			[]query{{`max(etcd_mvcc_db_total_size_in_use_in_bytes{job=~"$job"} / (etcd_server_quota_backend_bytes{job=~"$job"} > 0))`, "used"}}},
	}},
	{"Requests", []panel{
		{"Requests", "Completed requests per second, by method.", "reqps", graph,
			[]query{{rate("grpc_method", "grpc_server_handled_total", `,grpc_type="unary"`), "{{grpc_method}}"}}},
		{"Failed requests", "Requests per second that failed with a server error.", "reqps", graph,
			[]query{{rate("grpc_code", "grpc_server_handled_total",
				`,grpc_code=~"Unavailable|Internal|DataLoss|DeadlineExceeded|ResourceExhausted|Unknown"`), "{{grpc_code}}"}}},
		{"Latency, p99", "Measured from when a member has received the request.", "s", graph,
			[]query{{quantile("0.99", "etcd_server_request_duration_seconds"), member}}},
		{"Latency, p50", "Measured from when a member has received the request.", "s", graph,
			[]query{{quantile("0.5", "etcd_server_request_duration_seconds"), member}}},
		{"Forwarded requests", "Requests that are forwarded to another member take one more network hop.", "reqps", graph,
			[]query{{rate("instance", "kvd_router_calls_total", ""), member}}},
		{"Client connections", "", "none", graph,
			[]query{{value("kvd_client_connections"), member}, {value("kvd_client_connections_limit"), member + " limit"}}},
	}},
	{"Shards", []panel{
		{"Shards", "", "none", graph, []query{{`max(kvd_shards{job=~"$job"})`, "shards"}}},
		{"Shards owned", "A shard's owner serves its writes and linearizable reads.", "none", graph,
			[]query{{value("kvd_shards_owned"), member}}},
		{"Replicas by phase", "", "none", graph,
			[]query{{"sum by (phase) (" + value("kvd_replicas") + ")", "{{phase}}"}}},
		{"Owner changes", "Caused by transfers, moves, restarts and member failures.", "ops", graph,
			[]query{{rate("instance", "kvd_shard_ownerships_ended_total", ""), member}}},
	}},
	{"Replica copies", []panel{
		{"Data left to copy", "Covers the copies that have started.", "bytes", graph,
			[]query{{value("kvd_replica_copy_size_bytes") + " - " + value("kvd_replica_copy_done_bytes"), member}}},
		{"Copy rate", "Bytes received from the network, after compression.", "Bps", graph,
			[]query{{rate("instance", "kvd_replica_copy_received_bytes_total", ""), member}}},
		{"Time left and time without progress", "", "s", graph, []query{
			{value("kvd_replica_copy_left_seconds"), member + " left"}, {value("kvd_replica_copy_idle_seconds"), member + " without progress"}}},
		{"Repeated attempts", "", "ops", graph, []query{{rate("instance", "kvd_replica_copy_retries_total", ""), member}}},
	}},
	{"Disk", []panel{
		{"Raft log fsync latency, p99", "Every write waits for this fsync.", "s", graph,
			[]query{{quantile("0.99", "etcd_disk_wal_fsync_duration_seconds"), member}}},
		{"Store commit latency, p99", "", "s", graph,
			[]query{{quantile("0.99", "etcd_disk_backend_commit_duration_seconds"), member}}},
		{"Store size", "Total size on disk, and the part used by live data and history.", "bytes", graph,
			[]query{{value("etcd_mvcc_db_total_size_in_bytes"), member}, {value("etcd_mvcc_db_total_size_in_use_in_bytes"), member + " in use"}}},
		{"Block cache misses", "Blocks per second that had to be read from disk.", "ops", graph,
			[]query{{rate("instance", "kvd_store_cache_misses_total", ""), member}}},
	}},
	{"Watches and leases", []panel{
		{"Watchers", "", "none", graph, []query{{value("etcd_debugging_mvcc_watcher_total"), member}}},
		{"Slow watchers", "", "none", graph, []query{{value("etcd_debugging_mvcc_slow_watcher_total"), member}}},
		{"Events", "", "ops", graph, []query{{rate("instance", "etcd_debugging_mvcc_events_total", ""), member}}},
		{"Leases", "Leases granted, revoked and expired per second.", "ops", graph, []query{
			{rate("job", "etcd_debugging_lease_granted_total", ""), "granted"},
			{rate("job", "etcd_debugging_lease_revoked_total", ""), "revoked"},
			{rate("job", "etcd_debugging_server_lease_expired_total", ""), "expired"}}},
	}},
	{"Members", []panel{
		{"CPU", "Cores in use.", "none", graph, []query{{rate("instance", "process_cpu_seconds_total", ""), member}}},
		{"Memory", "", "bytes", graph, []query{{value("process_resident_memory_bytes"), member}}},
		{"Peer round-trip time", "", "s", graph, []query{{value("kvd_peer_rtt_seconds"), member + " to {{To}}"}}},
		{"Days until certificates expire", "", "d", graph, []query{{value("kvd_certificate_days_left"), member + " {{setting}}"}}},
	}},
}

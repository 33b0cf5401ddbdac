package main

// row is one row of a published table or of the chart: a label, and the group and name of the saved
// result to show.
type row struct{ label, group, figure string }

// pageTable is a generated table of docs/performance.md.
type pageTable struct {
	heading string
	// If bothShardCounts is set, the table has columns for kvd with 1 shard and for kvd with 8
	// shards. The rows must then name their results without a system prefix such as "kvd/8: ".
	bothShardCounts bool
	rows            []row
}

// The name of a saved result consists of the request type and one of these suffixes. For example,
// "put" + throughput names the put throughput.
const (
	throughput = ", 100 clients, per second"
	latency    = ", 1 clients, p50, ms"
)

// pageTables defines the generated tables of docs/performance.md, keyed by the NAME in the page's
// <!--figures:NAME--> markers.
var pageTables = map[string]pageTable{
	"throughput": {"Per second", true, []row{
		{"Get", "requests", "get" + throughput},
		{"Range", "requests", "range" + throughput},
		{"Put", "requests", "put" + throughput},
		{"Put, one key", "requests", "put-hot" + throughput},
		{"Put, Zipf keys", "requests", "put-zipf" + throughput},
		{"Put, 12 KB", "sizes", "put 12 kB" + throughput},
		{"Put, 1.4 MB", "sizes", "put 1.4 MB, 10 clients, per second"},
		{"Watch event", "requests", "watch" + throughput},
	}},
	"latency": {"p50 (ms)", true, []row{
		{"Get", "requests", "get" + latency},
		{"Put", "requests", "put" + latency},
		{"Watch event", "requests", "watch" + latency},
	}},
	"etcd-tool": {"Per second", false, []row{
		{"`put`, one key", "etcd-tool", "kvd/1: put, per second"},
		{"`put`, many keys", "etcd-tool", "kvd/1: put, many keys, per second"},
		{"`txn-put`", "etcd-tool", "kvd/1: txn-put, per second"},
		{"`txn-mixed`", "etcd-tool", "kvd/1: txn-mixed, per second"},
		{"`range`", "etcd-tool", "kvd/1: range, per second"},
		{"`stm`", "etcd-tool", "kvd/1: stm, per second"},
		{"`lease-keepalive`", "etcd-tool", "kvd/1: lease-keepalive, per second"},
		{"`watch`", "etcd-tool", "kvd/1: watch, per second"},
	}},
	"conditions": {"Per second", false, []row{
		{"Cloud: get", "cloud", "kvd/8: get" + throughput},
		{"Cloud: put", "cloud", "kvd/8: put" + throughput},
		{"Cloud: put, one key", "cloud", "kvd/8: put-hot" + throughput},
		{"Five members: get", "five-members", "kvd/8: get" + throughput},
		{"Five members: put", "five-members", "kvd/8: put" + throughput},
		{"Secure: get", "secure", "kvd/8: get" + throughput},
		{"Secure: put", "secure", "kvd/8: put" + throughput},
		{"64 shards: put", "shards", "kvd/64: put" + throughput},
		{"Spread: put", "shards", "kvd/8 spread: put" + throughput},
	}},
	"transactions": {"Per second", false, []row{
		{"Two puts", "requests", "kvd/8: txn-far2" + throughput},
		{"Two puts, one client", "requests", "kvd/8: txn-far2, 1 clients, per second"},
		{"Two puts, one key shared", "requests", "kvd/8: txn-hot" + throughput},
		{"Two puts, cloud", "cloud", "kvd/8: txn-far2" + throughput},
		{"Two puts, five members", "five-members", "kvd/8: txn-far2" + throughput},
		{"Two puts, secure", "secure", "kvd/8: txn-far2" + throughput},
		{"Two puts, 64 shards", "shards", "kvd/64: txn-far2" + throughput},
		{"Two puts, spread", "shards", "kvd/8 spread: txn-far2" + throughput},
		{"Eight puts", "requests", "kvd/8: txn-far8" + throughput},
		{"Eight puts, one client", "requests", "kvd/8: txn-far8, 1 clients, per second"},
		{"Eight puts, spread", "shards", "kvd/8 spread: txn-far8" + throughput},
	}},
	"resources": {"Resource", false, []row{
		{"Memory (MiB)", "shards", "kvd/8: memory, MiB"},
		{"Memory, 64 shards (MiB)", "shards", "kvd/64: memory, MiB"},
		{"Cores per 1,000 Kubernetes nodes", "kubernetes", "kvd/1: cores for 1,000 nodes"},
	}},
	"recovery": {"Seconds", false, []row{
		{"Failover", "recovery", "kvd/8: failover, s"},
		{"Restart", "recovery", "kvd/8: restart after kill -9, s"},
		{"Snapshot save", "recovery", "kvd/8: save, s"},
		{"Snapshot restore", "recovery", "kvd/8: restore, s"},
	}},
	"large-values": {"Operation", false, []row{
		{"Keys-only range (ms)", "large-values", "kvd/1: keys-only, ms"},
		{"Deleting 10,000 keys (ms)", "large-values", "kvd/1: delete, ms"},
		{"Revoking a lease with 1,000 keys (ms)", "large-values", "kvd/1: revoke, ms"},
		{"Snapshot save (s)", "large-values", "kvd/1: snapshot save, s"},
	}},
}

// chartPanels lists the panels of the performance chart in the README. They include the benchmarks
// in which kvd does worst.
var chartPanels = []struct {
	heading string
	rows    []row
}{
	{"Requests per second (higher is better)", []row{
		{"Get", "requests", "kvd/8: get" + throughput},
		{"Range of 1,000 keys", "requests", "kvd/8: range" + throughput},
		{"Put", "requests", "kvd/8: put" + throughput},
		{"Put, 2 ms round trips and syncs", "cloud", "kvd/8: put" + throughput},
		{"Watch event", "requests", "kvd/8: watch" + throughput},
		{"Cross-shard transaction", "requests", "kvd/8: txn-far2" + throughput},
		{"Cross-shard transaction, 64 shards", "shards", "kvd/64: txn-far2" + throughput},
		{"Cross-shard transaction, spread owners", "shards", "kvd/8 spread: txn-far2" + throughput},
	}},
	{"Time and memory (lower is better)", []row{
		{"Failover after the leader is killed (s)", "recovery", "kvd/8: failover, s"},
		{"Restart of all members, 200,000 keys (s)", "recovery", "kvd/8: restart after kill -9, s"},
		{"Memory per member (MiB)", "shards", "kvd/8: memory, MiB"},
	}},
}

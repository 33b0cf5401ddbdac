package multiraft

import (
	"cmp"
	"errors"
	"fmt"
	"runtime"
	"strconv"
	"strings"
	"time"

	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/vfs"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/transfer"
	"github.com/kvd-io/kvd/multiraft/logstore"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/multiraft/quiesce"
	"github.com/kvd-io/kvd/version"
)

// Worker counts, limits and defaults for Dragonboat's engine.
const (
	// coresPerStepWorker is the number of CPU cores per Dragonboat step worker. One log sync covers
	// all ready groups of a worker, so fewer workers need fewer syncs. On two cores with 100
	// clients and 8 shards, one worker used a sixth less CPU per put than two workers, and two
	// workers were about twice as fast as Dragonboat's default of 16. On many cores, however, a
	// single worker is the bottleneck.
	coresPerStepWorker = 4

	// applyWorkersPerCore is the number of Dragonboat apply workers per CPU core. More workers cost
	// more wakeups. With fewer workers, a store that waits for the disk delays more shards. On two
	// cores with 100 clients and 64 shards, this value used a tenth less CPU per put than 16
	// workers.
	applyWorkersPerCore = 2
	maxApplyWorkers     = 16

	snapshotWorkers = 16
	closeWorkers    = 8

	// maxQueueBytes limits the send queue for one member.
	maxQueueBytes = 128 << 20

	defaultHeartbeat          = 100 * time.Millisecond
	defaultElection           = time.Second
	defaultSnapshotEntries    = 20000
	defaultCompactionOverhead = 5000
	// defaultSnapshotBytes is the default of Config.SnapshotBytes. A restart needs about half a
	// second to read and skip that many bytes of already applied log entries.
	defaultSnapshotBytes = 32 << 20

	addressPrefix = "member-"
)

// MaxCommand is the size limit of a command for Propose, in bytes. It is well below the limit of a
// transport batch.
const MaxCommand = 48 << 20

// MaxLogMemtable is the recommended Config.LogMemtableBytes if the disk is large enough.
const MaxLogMemtable = logstore.MemtableBytes

// Config configures a Host.
type Config struct {
	// Dir holds raft logs and snapshots. WALDir, if set, holds the log store's write-ahead log.
	Dir, WALDir string
	// Used is set if this member has run with the directory before, so its raft log must exist.
	Used bool
	// MemberID names this member; its raft address is derived from it.
	MemberID uint64
	// DeploymentID is the cluster ID. Messages from other clusters are dropped.
	DeploymentID uint64
	// Mesh is the peer network that carries the Raft messages. It must not be started yet.
	Mesh *peer.Mesh
	// Heartbeat is the heartbeat interval and Election is the election timeout, as in etcd. Both
	// are given in whole milliseconds. Zero means 100 ms for Heartbeat and 1 s for Election. A
	// replica campaigns after a random time of one to two election timeouts without a heartbeat.
	Heartbeat, Election time.Duration
	// PreVote enables raft's pre-vote phase. Fast failover and quiescence require it.
	PreVote bool
	// UnsafeNoFsync disables syncs. A machine crash may then lose acknowledged writes.
	UnsafeNoFsync bool
	// SnapshotEntries is the number of applied entries between log compactions, before per-replica
	// jitter. CompactionOverhead is the number of older entries kept for lagging followers. The
	// defaults are 20000 and 5000.
	SnapshotEntries, CompactionOverhead uint64
	// Level returns the data directory's compatibility level, which selects the format of the log
	// (see logstore.Options). Nil means level 0.
	Level func() version.Level
	// SnapshotBytes limits the total size of the commands that all replicas have applied since
	// their last snapshots. The limit bounds the work of a restart, which reads those commands
	// again. Zero means 32 MiB. Regardless of the limit, each replica's log may grow to 1 MiB, or
	// more if its entries are large (see compaction.go).
	SnapshotBytes int64
	// MaxSnapshotBytes, if positive, caps the default of SnapshotBytes. It is meant for small
	// disks, because the logs take several times SnapshotBytes.
	MaxSnapshotBytes int64
	// Home returns the ID of the member that hosts a replica. A replica never moves to another
	// member. Home returns 0 for a replica that does not exist yet, and that replica's messages are
	// dropped. If Home is nil or returns known == false, the first member that sends a message from
	// the replica is taken to be its host.
	Home func(shard, replica uint64) (member uint64, known bool)
	// OnLeader is called when the leader or term of a local replica changes, one call at a time and
	// in order. If a shard has several events while a call is running, only the newest is
	// delivered.
	OnLeader func(LeaderEvent)
	// OnReplica is called for replica events, one call at a time and in order. It must not block.
	OnReplica func(ReplicaEvent)
	// OnFatal is called in two cases:
	//
	//   - A state machine has failed. The error has already been logged. The process then exits,
	//     because a replica that cannot apply an entry must not continue.
	//   - The Raft log lacks entries that this member has acknowledged. OnFatal must then stop the
	//     member.
	OnFatal func(error)
	// FS is the file system of the Raft log. Nil means the operating system's file system. The
	// callback AwaitSnapshotSpace is called before each snapshot, and blocks until the disk has
	// space for small files.
	FS                 logstore.FS
	AwaitSnapshotSpace func()
	// AwaitSpace and AwaitDescriptor are called when an operation on one of Dragonboat's own files
	// fails for lack of disk space or of a file descriptor. They wait for the resource and report
	// whether to retry. If nil, the operation is retried until Close.
	AwaitSpace, AwaitDescriptor func() (retry bool)
	// Disks returns the disk of Dir, followed by that of WALDir if it is set. Replica copies stay
	// clear of their reserves. If Disks is nil or returns nothing, space is not checked.
	Disks func() []transfer.Disk
	// Paused reports whether a shard's local follower must accept no entries. It may be nil, and
	// must be cheap.
	Paused func(shard uint64) bool
	// MustVote reports whether a shard needs the local replica's vote more than its data. If a copy
	// does not fit, such a replica takes the snapshot without the files, which breaks it (see
	// ErrFailed). MustVote may be nil.
	MustVote func(shard uint64) bool
	// StoreStall returns how long the disk of the state machines has completed no write, if the
	// Raft log is on another disk. It may be nil, and must be cheap.
	StoreStall func() time.Duration
	// CopyRate returns the limit for the replica copies that this host sends, and for those that it
	// receives, in bytes per second. Nil or 0 means no limit.
	CopyRate func() int64
	// Joined, if not nil, is closed once this host has caught up with the cluster state. Until
	// then, it rejects copies of files. They could occupy all snapshot connections of a sender that
	// also has to send the cluster state.
	Joined <-chan struct{}
	// LogMemtableBytes is the memtable size of the Pebble database that stores the Raft log. A
	// restart has to write the memtable's contents to disk again. Zero means MaxLogMemtable.
	LogMemtableBytes int64
	// OpenLogTables limits the number of open tables of the raft log. Zero means about a thousand.
	OpenLogTables int
	Logger        *zap.Logger

	// stepWorkers is the number of goroutines that step the raft groups. 0 selects a number based
	// on the machine's cores.
	stepWorkers uint64
	// idleAfter is how long a group must be idle before it sends fewer heartbeats (see
	// filter.Config.IdleAfter). Zero means the election timeout.
	idleAfter time.Duration
	// flushEvery is how often each state machine is flushed; 0 means defaultFlushEvery.
	flushEvery time.Duration
	// files stores Dragonboat's own files; nil means the operating system's file system.
	files vfs.FS
}

// LeaderEvent reports the leader that the local replica of a shard knows.
type LeaderEvent struct {
	Shard, Replica uint64
	Term           uint64
	// Leader is the leading replica, 0 if none is known.
	Leader uint64
}

// ReplicaEventKind is the type of a ReplicaEvent.
type ReplicaEventKind uint8

const (
	// ReplicaReady means that the state machine is open and the log's last snapshot is restored, so
	// the replica serves requests.
	ReplicaReady ReplicaEventKind = iota + 1
	// ReplicaRemoved means that the replica has applied its own removal from the group. It stops
	// automatically.
	ReplicaRemoved
	// ReplicaMembership means that the replica has applied a membership change.
	ReplicaMembership
	// ReplicaRestored means that the state machine has installed a snapshot from another replica.
	ReplicaRestored
)

// ReplicaEvent reports a change in the life cycle of a local replica.
type ReplicaEvent struct {
	Kind           ReplicaEventKind
	Shard, Replica uint64
}

func stepWorkersFor(cores int) uint64 {
	return uint64(min(max(cores/coresPerStepWorker, 1), quiesce.MaxWorkers))
}

func applyWorkersFor(cores int) uint64 {
	return uint64(min(applyWorkersPerCore*max(cores, 2), maxApplyWorkers))
}

func (c *Config) fill() error {
	c.Heartbeat = cmp.Or(c.Heartbeat, defaultHeartbeat)
	c.Election = cmp.Or(c.Election, max(defaultElection, 10*c.Heartbeat))
	c.SnapshotEntries = cmp.Or(c.SnapshotEntries, defaultSnapshotEntries)
	c.CompactionOverhead = cmp.Or(c.CompactionOverhead, defaultCompactionOverhead)
	c.SnapshotBytes = cmp.Or(c.SnapshotBytes, min(defaultSnapshotBytes, max(c.MaxSnapshotBytes, 0)), defaultSnapshotBytes)
	if c.Home == nil {
		c.Home = func(uint64, uint64) (uint64, bool) { return 0, false }
	}
	if c.Disks == nil {
		c.Disks = func() []transfer.Disk { return nil }
	}
	if c.CopyRate == nil {
		c.CopyRate = func() int64 { return 0 }
	}
	if c.AwaitSnapshotSpace == nil {
		c.AwaitSnapshotSpace = func() {}
	}
	if c.AwaitSpace == nil {
		c.AwaitSpace = func() bool { return true }
	}
	if c.AwaitDescriptor == nil {
		c.AwaitDescriptor = func() bool { return true }
	}
	if c.files == nil {
		c.files = vfs.Default
	}
	c.Logger = cmp.Or(c.Logger, zap.NewNop())
	c.idleAfter = cmp.Or(c.idleAfter, c.Election)
	c.flushEvery = cmp.Or(c.flushEvery, defaultFlushEvery)
	c.stepWorkers = cmp.Or(c.stepWorkers, stepWorkersFor(runtime.GOMAXPROCS(0)))
	var errs []error
	if c.Dir == "" {
		errs = append(errs, errors.New("no directory"))
	}
	if c.MemberID == 0 {
		errs = append(errs, errors.New("member id is zero"))
	}
	if c.DeploymentID == 0 {
		errs = append(errs, errors.New("deployment id is zero"))
	}
	if c.Mesh == nil {
		errs = append(errs, errors.New("no mesh"))
	}
	if c.SnapshotBytes < 0 {
		errs = append(errs, fmt.Errorf("%d bytes of log before a snapshot", c.SnapshotBytes))
	}
	if c.Heartbeat < time.Millisecond || c.Heartbeat%time.Millisecond != 0 {
		errs = append(errs, fmt.Errorf("heartbeat interval %v is not a number of milliseconds", c.Heartbeat))
	} else if c.Election < 3*c.Heartbeat {
		errs = append(errs, fmt.Errorf("election timeout %v is below three heartbeats of %v", c.Election, c.Heartbeat))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("multiraft: configuration: %w", err)
	}
	return nil
}

// electionTicks is the election timeout in ticks.
func (c *Config) electionTicks() uint64 { return uint64(c.Election / c.tick()) }

// tick returns the interval between Raft ticks. Leaders send heartbeats at the same interval.
//
// A long interval is preferred, because ticks are most of the cost of an idle group. But randomized
// election timeouts need at least five ticks per timeout. The interval is therefore 2*c.Heartbeat
// if the election timeout is long enough for that, and c.Heartbeat otherwise.
func (c *Config) tick() time.Duration {
	if c.Election >= 10*c.Heartbeat {
		return 2 * c.Heartbeat
	}
	return c.Heartbeat
}

// replicaConfig is Dragonboat's configuration of one replica.
func (c *Config) replicaConfig(shard, replica uint64, nonVoting bool) config.Config {
	return config.Config{
		ShardID:             shard,
		ReplicaID:           replica,
		CheckQuorum:         true,
		PreVote:             c.PreVote,
		ElectionRTT:         c.electionTicks(),
		HeartbeatRTT:        1,
		CompactionOverhead:  c.CompactionOverhead,
		OrderedConfigChange: true,
		// MaxInMemLogSize is deliberately not set, because it would make leaders wait for their
		// slowest follower. filter.Backlog limits the followers' memory instead.
		IsNonVoting: nonVoting,
	}
}

// snapshotEntries returns Config.SnapshotEntries plus a jitter that is fixed for each replica.
// Without the jitter, the replicas of all shards would flush their stores at the same moment.
func (c *Config) snapshotEntries(shard, replica uint64) uint64 {
	return c.SnapshotEntries + mix(shard*31+replica)%(c.SnapshotEntries/4+1)
}

// mix hashes a small number to 64 bits.
func mix(x uint64) uint64 {
	x ^= x >> 33
	x *= 0xff51afd7ed558ccd
	x ^= x >> 33
	x *= 0xc4ceb9fe1a85ec53
	return x ^ x>>33
}

// address returns a member's raft address in its canonical form.
func address(member uint64) string { return fmt.Sprintf("%s%016x", addressPrefix, member) }

// parseAddress is the inverse of address. It rejects non-canonical forms and member ID zero.
func parseAddress(s string) (member uint64, ok bool) {
	hex, found := strings.CutPrefix(s, addressPrefix)
	if !found || len(hex) != 16 {
		return 0, false
	}
	member, err := strconv.ParseUint(hex, 16, 64)
	return member, err == nil && member != 0 && address(member) == s
}

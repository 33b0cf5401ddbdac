package shard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/keycache"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/shard/txn"
	"github.com/kvd-io/kvd/version"
)

// Config configures a Replica.
type Config struct {
	// Member identifies this member, and Incarnation this run of its process.
	Member, Incarnation uint64
	// Shard and Replica are the IDs of the shard and of this replica.
	Shard, Replica uint64
	// Descriptor is proposed in Init, the first command of the raft group. It is needed only if the
	// replica is an initial member of the group and its store may be empty.
	Descriptor *kvdpb.Descriptor
	// Joined is set if the replica was added to a running group, and so gets its data from the
	// other replicas.
	Joined bool

	// Engine opens the store in Dir.
	Engine *mvcc.Engine
	Dir    string

	Raft      Raft
	Sequencer ownership.Sequencer
	// Sink receives the applied events. It may be nil.
	Sink Sink
	// Workers runs slow tasks.
	Workers *Workers
	// Heads is the key metadata cache that a member's replicas share. If nil, the replica has its
	// own, for Limits.Heads keys.
	Heads *Heads
	// Txns finishes cross-shard transactions whose coordinator has failed. It may be nil for a
	// replica that never becomes the owner.
	Txns TxnResolver
	// OnReshape is called when a step of a split or merge has been applied. It is also called if
	// the replica starts or installs a snapshot during a split. It runs on the apply goroutine and
	// must not block.
	OnReshape func()
	// OnFailed is called once, on the apply goroutine, if corruption prevents the replica from
	// applying its log. The replica must then be replaced.
	OnFailed func(shard uint64, err error)
	// Replaceable reports whether other replicas can serve the shard while this one is corrupt. It
	// may be nil.
	Replaceable func(shard uint64) bool

	// Level returns the cluster compatibility level as applied by this member. The default is the
	// newest level of this build.
	Level func() version.Level

	// Leases gives access to the records of client leases, which other shards may store. If it is
	// nil, no lease exists.
	Leases Leases
	// Standby reports whether client leases must not expire, because the cluster is a standby or
	// its writes are blocked for a migration. The result reflects the cluster state that this
	// member has applied. Standby may be nil.
	Standby func() bool

	// OnOwner reports changes of the shard's owner. Its second argument is true when this replica
	// starts or stops serving as the owner. It is false when this replica learns that another
	// replica has started serving. OnOwner must not block.
	OnOwner func(shard uint64, here bool)
	// OnClaim is called when this process's claim has been applied. The claim should be passed to
	// [Replica.Superseded] on the other members. OnClaim must not block.
	OnClaim func(*kvdpb.AnnouncedClaim)

	// Election is raft's election timeout. The read lease and the protocol timeouts grow with it.
	// Zero means the default.
	Election time.Duration

	Limits Limits
	Logger *zap.Logger

	// now is the clock for the expiry of client leases and for the pacing of the write pipeline.
	// Data-driven tests advance it manually.
	now func() time.Time
	// waits holds timeouts that data-driven tests override.
	waits waits
}

// waits holds timeouts. Zero values select the defaults.
type waits struct {
	// These fields are the following timeouts:
	//   - propose limits the wait for one raft proposal.
	//   - freeze limits the steps of [Replica.Freeze] before the owner stops serving.
	//   - quiet limits the steps of [Replica.Freeze] after the owner has stopped serving.
	//   - held is how long a replica that has released the shard waits for another replica to claim
	//     it.
	//   - latch is how long the owner keeps the latches of a cross-shard transaction whose
	//     coordinator sends nothing.
	propose, freeze, quiet, held, latch time.Duration
}

func (w *waits) fill(election time.Duration) {
	w.propose = cmp.Or(w.propose, timeutil.ScaleTimeout(proposeTimeout, election))
	w.freeze = cmp.Or(w.freeze, timeutil.ScaleTimeout(freezeTimeout, election))
	w.quiet = cmp.Or(w.quiet, timeutil.ScaleTimeout(quietTimeout, election))
	w.held = cmp.Or(w.held, timeutil.ScaleTimeout(handOverTimeout, election))
	w.latch = cmp.Or(w.latch, timeutil.ScaleTimeout(txn.LatchTimeout, election))
}

const (
	defaultBatchWrites = 512
	defaultBatchBytes  = 1 << 20
)

// Limits bound the requests and memory that a replica holds. Zero values select the defaults.
type Limits struct {
	// Writes and WriteBytes limit the number and request size of admitted writes that are not yet
	// applied. Reads limits the waiting linearizable reads.
	Writes     int
	WriteBytes int
	Reads      int
	// BatchWrites and BatchBytes bound one raft command. A batch that reaches
	// either is full.
	BatchWrites int
	BatchBytes  int
	// Depth is how many full batches may be in flight.
	Depth int
	// Heads is the approximate number of keys that an owner caches if Config.Heads is nil.
	Heads int
}

func (l *Limits) fill() {
	def := func(v *int, d int) {
		if *v <= 0 {
			*v = d
		}
	}
	def(&l.Writes, 16384)
	def(&l.WriteBytes, 128<<20)
	def(&l.Reads, 16384)
	def(&l.BatchWrites, defaultBatchWrites)
	def(&l.BatchBytes, defaultBatchBytes)
	def(&l.Depth, 3)
	def(&l.Heads, 8192)
}

// scaled adapts a timeout to the election timeout.
func (c *Config) scaled(d time.Duration) time.Duration { return timeutil.ScaleTimeout(d, c.Election) }

func (c *Config) fill() error {
	c.Limits.fill()
	c.waits.fill(c.Election)
	if c.Heads == nil {
		c.Heads = keycache.ForKeys(c.Limits.Heads)
	}
	if c.Logger == nil {
		c.Logger = zap.NewNop()
	}
	if c.now == nil {
		c.now = time.Now
	}
	if c.Sink == nil {
		c.Sink = noSink{}
	}
	if c.Level == nil {
		c.Level = func() version.Level { return version.Newest }
	}
	if c.Leases == nil {
		c.Leases = noLeases{}
	}
	if c.Standby == nil {
		c.Standby = func() bool { return false }
	}
	if c.OnReshape == nil {
		c.OnReshape = func() {}
	}
	if c.OnClaim == nil {
		c.OnClaim = func(*kvdpb.AnnouncedClaim) {}
	}
	if c.OnOwner == nil {
		c.OnOwner = func(uint64, bool) {}
	}
	if c.OnFailed == nil {
		c.OnFailed = func(uint64, error) {}
	}
	if c.Replaceable == nil {
		c.Replaceable = func(uint64) bool { return false }
	}
	var errs []error
	for what, missing := range map[string]bool{
		"member":      c.Member == 0,
		"incarnation": c.Incarnation == 0,
		"shard":       c.Shard == 0,
		"replica":     c.Replica == 0,
		"engine":      c.Engine == nil,
		"directory":   c.Dir == "",
		"raft group":  c.Raft == nil,
		"sequencer":   c.Sequencer == nil,
		"workers":     c.Workers == nil,
	} {
		if missing {
			errs = append(errs, fmt.Errorf("no %s", what))
		}
	}
	if c.Descriptor != nil && c.Descriptor.GetShard() != c.Shard {
		errs = append(errs, fmt.Errorf("descriptor of shard %d", c.Descriptor.GetShard()))
	}
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("shard %d: configuration: %w", c.Shard, err)
	}
	return nil
}

// noLeases is the Leases implementation in which no lease exists.
type noLeases struct{}

func (noLeases) Register(context.Context, int64, keyspace.Span) error {
	return rpctypes.ErrGRPCLeaseNotFound
}
func (noLeases) Revoke(int64)             {}
func (noLeases) Expired()                 {}
func (noLeases) Stuck(int64) bool         { return false }
func (noLeases) Memory() *memlimit.Budget { return nil }

// noSink is a Sink that discards all events.
type noSink struct{}

func (noSink) Opened(uint64, *kvdpb.Descriptor, uint64, int64)                   {}
func (noSink) Applied(uint64, uint64, []Event)                                   {}
func (noSink) Restored(uint64, *kvdpb.Descriptor, uint64, int64)                 {}
func (noSink) Split(_ *kvdpb.Descriptor, _ *kvdpb.Descriptor, _ uint64, _ int64) {}
func (noSink) Absorbed(*kvdpb.Descriptor, uint64, int64)                         {}
func (noSink) Staged(uint64, string, int, func() ([]Event, error))               {}
func (noSink) Closed(uint64)                                                     {}

package lease

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// MaxTTL is the largest TTL in seconds, as in etcd.
const MaxTTL = 9_000_000_000

// Router is the part of package router that the Manager uses.
type Router interface {
	// Lease sends a call to the owner of the shard that holds an encoded key, with retries. unsure
	// means that an earlier attempt may have been applied.
	Lease(ctx context.Context, key []byte, call *kvdpb.LeaseCall) (answer *kvdpb.LeaseAnswer, unsure bool, err error)
	// Txn runs a transaction, which may span shards.
	Txn(ctx context.Context, req *pb.TxnRequest) (*pb.TxnResponse, error)
	// TxnIf runs a transaction unless check fails, and returns its revision. The check runs while
	// the keys are latched, so they cannot change between the check and the transaction.
	TxnIf(ctx context.Context, req *pb.TxnRequest, check func(context.Context) error) (int64, error)
	// DeleteLeased deletes the keys in spans that are attached to a lease, all in one revision,
	// unless check fails. It runs the check like TxnIf. spans must be sorted and disjoint.
	DeleteLeased(ctx context.Context, lease int64, spans []keyspace.Span, check func(context.Context) error) (int64, error)
}

// Config configures a Manager.
type Config struct {
	Router Router
	// Observer.LeasesChanged is called after this member has granted or ended a lease, and must not
	// block.
	Observer interface{ LeasesChanged() }
	// MinTTL is the minimum TTL, to which shorter TTLs are raised. etcd uses 1.5 election timeouts.
	MinTTL time.Duration
	// RequestTimeout limits one attempt to delete an expired or revoked lease and its keys.
	RequestTimeout time.Duration
	Logger         *zap.Logger
	// Memory is a tenant's memory budget. Each lease is charged to it on the member that owns the
	// lease's record. It may be nil.
	Memory *memlimit.Budget
}

// Manager serves the lease API on one member. Its methods are safe for concurrent use.
type Manager struct {
	cfg    Config
	minTTL int64
	stats  counters

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	mu struct {
		sync.Mutex
		closed bool
		// ending holds the leases that wait for their deletion or are being deleted, by ID.
		ending map[int64]*revocation
		// queue holds the leases that have had no attempt, and retries the others.
		queue, retries []*revocation
		stalled        map[string]*stalledClass
		// workers is the number of goroutines that are deleting the leases in the queue.
		workers int
		// warned is when a failure was last logged as a warning.
		warned time.Time
	}
}

// New returns a manager.
func New(cfg Config) *Manager {
	cfg.Logger = cmp.Or(cfg.Logger, zap.NewNop())
	if cfg.RequestTimeout <= 0 {
		cfg.RequestTimeout = 7 * time.Second
	}
	m := &Manager{cfg: cfg, minTTL: int64((cfg.MinTTL + time.Second - 1) / time.Second)}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	m.mu.ending, m.mu.stalled = map[int64]*revocation{}, map[string]*stalledClass{}
	return m
}

// Close stops the workers and waits for them.
func (m *Manager) Close() {
	m.mu.Lock()
	m.mu.closed = true
	m.mu.Unlock()
	m.cancel()
	m.wg.Wait()
}

// Info describes a lease, as reported by the owner of its record.
type Info struct {
	ID int64
	// TTL is the granted TTL in seconds.
	TTL int64
	// Remaining is negative if the lease has expired.
	Remaining time.Duration
	// Revision is a cluster revision that was current at some time during the call that returned
	// this Info.
	Revision int64
	// Fenced is set if the sequencer knew of a migration's fence or cutover. KeepAlive and Describe
	// set it even with an error.
	Fenced bool
	// spans are the key ranges that may contain attached keys.
	spans    []*kvdpb.LeaseSpan
	revoking bool
	// nonce distinguishes leases that have had the same id.
	nonce uint64
	// revoker is the revoking client, encoded by package writers, or nil if the lease expired.
	revoker []byte
}

// Grant creates a lease, with a random ID if id is 0. It fails with rpctypes.ErrGRPCLeaseExist and
// ErrGRPCLeaseTTLTooLarge.
func (m *Manager) Grant(ctx context.Context, id, ttl int64) (Info, error) {
	if ttl > MaxTTL {
		return Info{}, rpctypes.ErrGRPCLeaseTTLTooLarge
	}
	ttl = max(ttl, m.minTTL)
	chosen := id == 0
	for {
		nonce := rand.Uint64()
		if chosen {
			id = generateID()
			nonce = uint64(id)
		}
		answer, _, err := m.callChecked(ctx, id, &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_Grant{
			Grant: &kvdpb.LeaseGrant{Id: id, Ttl: ttl, Nonce: nonce, ClientId: !chosen}}})
		if chosen && errors.Is(err, rpctypes.ErrGRPCLeaseExist) {
			continue
		}
		if err != nil {
			return Info{}, err
		}
		m.stats.granted.Add(1)
		m.stats.observe(ttl)
		m.cfg.Observer.LeasesChanged()
		return Info{ID: id, TTL: ttl, Remaining: time.Duration(ttl) * time.Second, Revision: answer.GetRevision()}, nil
	}
}

// callChecked sends a lease call, with the client's auth version, to the owner of the lease's
// record. The owner rejects the call if that version is outdated, because the client's permissions
// may have changed.
func (m *Manager) callChecked(ctx context.Context, id int64, call *kvdpb.LeaseCall) (_ *kvdpb.LeaseAnswer, unsure bool, _ error) {
	version := auth.Version(ctx)
	call.Auth = &version
	answer, unsure, err := m.cfg.Router.Lease(ctx, keyspace.Lease(id), call)
	if unsure && auth.IsOld(err) {
		// Do not return the "outdated auth version" error. The caller would run the request again,
		// but an earlier attempt may already have been applied.
		err = rpctypes.ErrGRPCTimeoutDueToConnectionLost
	}
	return answer, unsure, err
}

// KeepAlive renews a lease for its full TTL. It fails with rpctypes.ErrGRPCLeaseNotFound.
func (m *Manager) KeepAlive(ctx context.Context, id int64) (Info, error) {
	answer, _, err := m.cfg.Router.Lease(ctx, keyspace.Lease(id), &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_KeepAlive{KeepAlive: id}})
	if err != nil {
		return Info{Revision: answer.GetRevision(), Fenced: answer.GetFenced()}, err
	}
	m.stats.renewed.Add(1)
	return oneInfo(id, answer)
}

// Describe returns a lease's TTL and remaining time. It fails with rpctypes.ErrGRPCLeaseNotFound.
func (m *Manager) Describe(ctx context.Context, id int64) (Info, error) {
	answer, _, err := m.cfg.Router.Lease(ctx, keyspace.Lease(id), &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_Describe{Describe: id}})
	if err != nil {
		return Info{Revision: answer.GetRevision(), Fenced: answer.GetFenced()}, err
	}
	return oneInfo(id, answer)
}

func oneInfo(id int64, answer *kvdpb.LeaseAnswer) (Info, error) {
	if len(answer.GetLeases()) != 1 || answer.Leases[0].GetRecord().GetId() != id {
		return Info{}, fmt.Errorf("answer about another lease than %x", id)
	}
	l := answer.Leases[0]
	return Info{
		ID: id, TTL: l.Record.Ttl, Remaining: time.Duration(l.RemainingMs) * time.Millisecond, Revision: answer.Revision, Fenced: answer.Fenced,
		spans: l.Record.Spans, revoking: l.Record.Revoking, revoker: l.Record.Revoker, nonce: l.Record.Nonce,
	}, nil
}

// Keys lists the client's keys that are attached to a lease, in order.
func (m *Manager) Keys(ctx context.Context, id int64) ([][]byte, error) {
	info, err := m.Describe(ctx, id)
	if err != nil {
		return nil, err
	}
	return m.KeysOf(ctx, info)
}

// KeysOf is like Keys, for a lease that Describe has just returned.
func (m *Manager) KeysOf(ctx context.Context, info Info) ([][]byte, error) {
	var encoded [][]byte
	err := m.pages(ctx, info, false, func(page *kvdpb.LeaseAnswer) bool {
		encoded = append(encoded, page.Keys...)
		return true
	})
	if err != nil {
		return nil, err
	}
	keys := make([][]byte, 0, len(encoded))
	for _, e := range sortedKeys(encoded) {
		if key, ok := keyspace.UserKey(e); ok {
			keys = append(keys, key)
		}
	}
	return keys, nil
}

// List returns all leases in order of expiry, as etcd does. Of at, it sets Revision and Fenced.
func (m *Manager) List(ctx context.Context) (all []Info, at Info, err error) {
	span := keyspace.Leases()
	for next, after := span.Start, []byte(nil); span.Contains(next); {
		answer, _, err := m.cfg.Router.Lease(ctx, next, &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_List{List: &kvdpb.LeaseList{After: after}}})
		if err != nil {
			return nil, Info{}, err
		}
		at.Revision, at.Fenced = max(at.Revision, answer.Revision), at.Fenced || answer.Fenced
		for _, l := range answer.Leases {
			all = append(all, Info{ID: l.GetRecord().GetId(), TTL: l.GetRecord().GetTtl(),
				Remaining: time.Duration(l.RemainingMs) * time.Millisecond, Revision: answer.Revision})
		}
		if answer.More && len(answer.Leases) > 0 {
			after = keyspace.Lease(answer.Leases[len(answer.Leases)-1].GetRecord().GetId())
			next = keyspace.Key(after).End
			continue
		}
		if next = bytes.Clone(answer.End); len(next) == 0 {
			return nil, Info{}, errors.New("list of leases without an end")
		}
	}
	slices.SortFunc(all, func(a, b Info) int {
		return cmp.Or(cmp.Compare(a.Remaining, b.Remaining), cmp.Compare(uint64(a.ID), uint64(b.ID)))
	})
	return all, at, nil
}

// Register adds span to the record of lease id. Keys can be attached to a lease only within its
// registered spans, so that a revocation knows where to look for them.
func (m *Manager) Register(ctx context.Context, id int64, span keyspace.Span) error {
	_, _, err := m.cfg.Router.Lease(ctx, keyspace.Lease(id), &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_Register{Register: &kvdpb.LeaseRegister{
		Id: id, Span: &kvdpb.LeaseSpan{Start: span.Start, End: span.End}}}})
	return err
}

// pages calls fn with each page of the encoded keys that are attached to a lease. If fn returns
// false, the remaining keys in that page's shard are skipped. If fence is true, the shards also
// reject any further attachment of a key to the lease.
func (m *Manager) pages(ctx context.Context, info Info, fence bool, fn func(*kvdpb.LeaseAnswer) (restOfShard bool)) error {
	for _, s := range info.spans {
		for at := s.Start; bytes.Compare(at, s.End) < 0; {
			answer, _, err := m.cfg.Router.Lease(ctx, at, &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_Attached{Attached: &kvdpb.LeaseAttached{
				Id: info.ID, Span: &kvdpb.LeaseSpan{Start: at, End: s.End}, Fence: fence}}})
			if err != nil {
				return err
			}
			switch {
			case fn(answer) && answer.More && len(answer.Keys) > 0:
				at = keyspace.Key(answer.Keys[len(answer.Keys)-1]).End
			case len(answer.End) > 0 && bytes.Compare(answer.End, at) > 0:
				at = bytes.Clone(answer.End)
			default:
				return errors.New("list of attached keys without an end")
			}
		}
	}
	return nil
}

// sortedKeys sorts keys and removes duplicates. A key is listed twice if the spans that are
// registered for its lease overlap.
func sortedKeys(keys [][]byte) [][]byte {
	slices.SortFunc(keys, bytes.Compare)
	return slices.CompactFunc(keys, bytes.Equal)
}

// Take copies a lease from a migration's source cluster to this standby. It grants the lease for
// ttl seconds, or removes the lease if ttl is 0. auth is the auth version of the migration session.
// The call fails if the standby now has a different auth version. In a tenant, a new lease must
// fit into the memory budget, unless an administrator of the host cluster imports it.
func (m *Manager) Take(ctx context.Context, id, ttl int64, auth uint64) error {
	_, _, err := m.cfg.Router.Lease(ctx, keyspace.Lease(id), &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_Take{
		Take: &kvdpb.LeaseTake{Id: id, Ttl: ttl, Auth: auth, Exempt: reqctx.IsAdministrator(ctx)}}})
	return err
}

// ttlBuckets is the number of buckets of the TTL histogram. As in etcd, their bounds are powers of
// two, starting at 1 second.
const ttlBuckets = 24

// counters holds this member's lease metrics.
type counters struct {
	granted, renewed, revoked, expired atomic.Uint64
	ttlSum                             atomic.Int64
	// ttl is a histogram of granted TTLs by powers of two. The last bucket is the overflow.
	ttl [ttlBuckets + 1]atomic.Uint64
}

// observe counts a granted TTL, in seconds.
func (c *counters) observe(ttl int64) {
	c.ttlSum.Add(ttl)
	bucket := 0
	if ttl > 1 {
		bucket = min(bits.Len64(uint64(ttl-1)), ttlBuckets)
	}
	c.ttl[bucket].Add(1)
}

// Stats counts operations since the member started. Granted, Renewed and Revoked count its clients'
// requests, and Expired the leases that expired on its shards.
type Stats struct {
	Granted, Renewed, Revoked, Expired uint64
	// TTLSum is the sum of the granted TTLs in seconds. TTL is their cumulative histogram, with the
	// bounds 1, 2, 4 … 2^23 seconds and infinity.
	TTLSum int64
	TTL    []uint64
}

// Stats returns the member's counts.
func (m *Manager) Stats() Stats {
	c := &m.stats
	s := Stats{
		Granted: c.granted.Load(), Renewed: c.renewed.Load(), Revoked: c.revoked.Load(), Expired: c.expired.Load(),
		TTLSum: c.ttlSum.Load(), TTL: make([]uint64, len(c.ttl)),
	}
	sum := uint64(0)
	for i := range s.TTL {
		sum += c.ttl[i].Load()
		s.TTL[i] = sum
	}
	return s
}

package shard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/latch"
	"github.com/kvd-io/kvd/shard/lessor"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// storyClock is the clock for lease expiry, which a test script (story) advances manually.
type storyClock struct {
	mu sync.Mutex
	t  time.Time
}

func (c *storyClock) now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.t
}

func (c *storyClock) advance(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.t = c.t.Add(d)
}

// storyLeases is a fake Leases for test scripts (stories). All lease records are in the script's
// shard, and the script itself finishes revocations.
type storyLeases struct {
	n *fakeNode

	mu sync.Mutex
	// held, if not nil, delays the responses to registrations until it is closed.
	held chan struct{}
	// asked counts the registrations.
	asked int
	// told lists the leases whose revocation was requested, and expired counts the expired leases.
	told    []int64
	expired int
}

func (l *storyLeases) Register(ctx context.Context, id int64, span keyspace.Span) error {
	_, err := l.n.replica.Lease(ctx, &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_Register{Register: &kvdpb.LeaseRegister{
		Id: id, Span: &kvdpb.LeaseSpan{Start: span.Start, End: span.End}}}})
	l.mu.Lock()
	l.asked++
	held := l.held
	l.mu.Unlock()
	if held != nil {
		select {
		case <-held:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return err
}

func (l *storyLeases) Revoke(id int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.told = append(l.told, id)
}

func (*storyLeases) Stuck(int64) bool         { return false }
func (*storyLeases) Memory() *memlimit.Budget { return nil }

func (l *storyLeases) Expired() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.expired++
}

// init registers the test script commands for leases. The argument "id" names a lease. Each lease
// call runs in the background until the command "result" waits for it.
func init() {
	id := func(s *story) (id int64) { s.d.ScanArgs(s.t, "id", &id); return id }
	for name, f := range map[string]func(*story, *kvdpb.LeaseCall){
		"grant": func(s *story, c *kvdpb.LeaseCall) {
			g := &kvdpb.LeaseGrant{Id: id(s), Nonce: 1, ClientId: true}
			s.scan("nonce", &g.Nonce)
			s.scan("ttl", &g.Ttl)
			c.Step = &kvdpb.LeaseCall_Grant{Grant: g}
		},
		"keep-alive": func(s *story, c *kvdpb.LeaseCall) { c.Step = &kvdpb.LeaseCall_KeepAlive{KeepAlive: id(s)} },
		// "take" copies a lease from a standby's source cluster.
		"take": func(s *story, c *kvdpb.LeaseCall) {
			take := &kvdpb.LeaseTake{Id: id(s), Auth: ownership.AuthStandby}
			s.scan("ttl", &take.Ttl)
			c.Step = &kvdpb.LeaseCall_Take{Take: take}
		},
		// "register-elsewhere" allows the shard to the left to attach keys to the lease. The owner
		// then leaves the deletion of the lease's keys to package lease.
		"register-elsewhere": func(s *story, c *kvdpb.LeaseCall) {
			span := &kvdpb.LeaseSpan{Start: keyspace.Users().Start, End: s.node().replica.Descriptor().Start}
			c.Step = &kvdpb.LeaseCall_Register{Register: &kvdpb.LeaseRegister{Id: id(s), Span: span}}
		},
		"describe": func(s *story, c *kvdpb.LeaseCall) { c.Step = &kvdpb.LeaseCall_Describe{Describe: id(s)} },
		"revoke":   func(s *story, c *kvdpb.LeaseCall) { c.Step = &kvdpb.LeaseCall_Revoke{Revoke: id(s)} },
		"drop":     func(s *story, c *kvdpb.LeaseCall) { c.Step = &kvdpb.LeaseCall_Drop{Drop: id(s)} },
		"list":     func(_ *story, c *kvdpb.LeaseCall) { c.Step = &kvdpb.LeaseCall_List{List: &kvdpb.LeaseList{}} },
		// "register" registers a key range with a lease, as another shard does before it attaches
		// keys.
		"register": func(s *story, c *kvdpb.LeaseCall) {
			span := &kvdpb.LeaseSpan{Start: keyspace.User(s.bytes("key")), End: keyspace.User(s.bytes("to"))}
			c.Step = &kvdpb.LeaseCall_Register{Register: &kvdpb.LeaseRegister{Id: id(s), Span: span}}
		},
		// "attached" lists a lease's keys. With the argument "fence", it first waits for the puts
		// that may attach more keys.
		"attached": func(s *story, c *kvdpb.LeaseCall) {
			users := keyspace.Users()
			if from := s.optional("from"); from != nil {
				users.Start = keyspace.User(from)
			}
			c.Step = &kvdpb.LeaseCall_Attached{Attached: &kvdpb.LeaseAttached{
				Id: id(s), Span: &kvdpb.LeaseSpan{Start: users.Start, End: users.End}, Fence: s.d.HasArg("fence")}}
		},
	} {
		storyCommands[name] = func(s *story) string {
			call := &kvdpb.LeaseCall{Repeated: s.d.HasArg("repeated")}
			if s.d.HasArg("nonce") {
				call.Nonce = new(uint64)
				s.scan("nonce", call.Nonce)
			}
			if s.d.HasArg("auth") {
				call.Auth = new(uint64)
				s.scan("auth", call.Auth)
			}
			f(s, call)
			return s.step(call)
		}
	}
	// "delete-attached" deletes the given keys if they are still attached to the lease, as a
	// revocation does.
	storyCommands["delete-attached"] = func(s *story) string {
		txn := &pb.TxnRequest{}
		for _, key := range s.keys("key") {
			txn.Success = append(txn.Success, &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{
				Compare: []*pb.Compare{{Key: key, Target: pb.Compare_LEASE, TargetUnion: &pb.Compare_Lease{Lease: id(s)}}},
				Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}}},
			}}})
		}
		return s.send(&Request{Txn: txn})
	}
	// "pass" advances the clock for lease expiry.
	storyCommands["pass"] = func(s *story) string {
		var ms int
		s.scan("ms", &ms)
		var sec int
		s.scan("s", &sec)
		s.clock.advance(time.Duration(sec)*time.Second + time.Duration(ms)*time.Millisecond)
		return ""
	}
	// "consult" waits until the owner has processed all lease expiries and checkpoints that are
	// due.
	storyCommands["consult"] = func(s *story) string {
		owner := s.node().replica.tenure.Load().lessor
		until(s.t, "a look at the leases", func() bool {
			return !slices.ContainsFunc(owner.Leases(), func(l lessor.State) bool { return l.Due })
		})
		return ""
	}
	// "leases" waits until all lease changes are logged, and then prints the leases in the owner's
	// memory.
	storyCommands["leases"] = func(s *story) string {
		owner := s.node().replica.tenure.Load().lessor
		require.NoError(s.t, owner.Ready(context.Background()))
		until(s.t, "leases at rest", func() bool {
			return !slices.ContainsFunc(owner.Leases(), func(l lessor.State) bool { return l.Checkpointing || l.Ending && !l.Record.Revoking })
		})
		return showLeases(owner.Leases())
	}
	// "records" prints the lease records in the store.
	storyCommands["records"] = func(s *story) string {
		require.NoError(s.t, s.g.wait(context.Background(), s.node().caughtUp))
		var b strings.Builder
		require.NoError(s.t, shardstate.ScanLeases(s.node().replica.Store(), keyspace.All(), func(_, record []byte) error {
			var l kvdpb.LeaseRecord
			require.NoError(s.t, proto.Unmarshal(record, &l))
			b.WriteString(describeRecord(&l) + "\n")
			return nil
		}))
		return cmp.Or(b.String(), "none\n")
	}
	// "told" waits until the owner has requested "count" revocations, and lists the IDs of those
	// leases.
	storyCommands["told"] = func(s *story) string {
		l := s.leases[s.node().index]
		count := 0
		s.scan("count", &count)
		var told []int64
		until(s.t, "leases to be ended", func() bool {
			l.mu.Lock()
			defer l.mu.Unlock()
			told = slices.Sorted(slices.Values(l.told))
			return len(told) >= count
		})
		return fmt.Sprintf("%d\n", told)
	}
	storyCommands["expired"] = func(s *story) string {
		l := s.leases[s.node().index]
		count := 0
		s.scan("count", &count)
		until(s.t, "leases that are over", func() bool {
			l.mu.Lock()
			defer l.mu.Unlock()
			return l.expired == count
		})
		return ""
	}
	// "ended" waits for a named request to finish, and ignores its result.
	storyCommands["ended"] = func(s *story) string { storyCommands["result"](s); return "" }
	// "await-fence" waits until a revocation has requested the lease's latch for writing.
	storyCommands["await-fence"] = func(s *story) string {
		latches := s.node().replica.tenure.Load().latches
		until(s.t, "the fence", func() bool {
			var g latch.Guard
			if latches.Acquire(&g, []latch.Latch{{Span: keyspace.LeaseLatch(id(s))}}, make(waitChan, 1)) != latch.Queued {
				latches.Release(&g)
				return false
			}
			return latches.Cancel(&g)
		})
		return ""
	}
	storyCommands["registrations"] = func(s *story) string {
		l := s.leases[s.node().index]
		l.mu.Lock()
		defer l.mu.Unlock()
		if s.d.HasArg("hold") {
			l.held = make(chan struct{})
		} else {
			close(l.held)
			l.held = nil
		}
		return ""
	}
}

// caughtUp reports whether a node has applied all that is committed.
func (n *fakeNode) caughtUp() bool {
	n.g.mu.Lock()
	committed := n.g.mu.committed
	n.g.mu.Unlock()
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.mu.applied >= committed
}

// step sends a lease call to the replica.
func (s *story) step(call *kvdpb.LeaseCall) string {
	r, ctx := s.begin()
	n := s.node()
	go func() {
		answer, err := n.replica.Lease(ctx, call)
		r.done <- describeLeaseResponse(answer, err)
	}()
	return ""
}

func describeLeaseResponse(answer *kvdpb.LeaseAnswer, err error) string {
	if errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
		return "no such lease\n"
	}
	if err != nil {
		return describeError(err)
	}
	var b strings.Builder
	fmt.Fprintf(&b, "revision %d", answer.Revision)
	for _, l := range answer.Leases {
		fmt.Fprintf(&b, ", lease %d has %v of %d s", l.Record.Id, time.Duration(l.RemainingMs)*time.Millisecond, l.Record.Ttl)
	}
	for _, k := range answer.Keys {
		key, _ := keyspace.UserKey(k)
		fmt.Fprintf(&b, " %s", key)
	}
	return b.String() + "\n"
}

func describeRecord(l *kvdpb.LeaseRecord) string {
	out := fmt.Sprintf("lease %d of %d s", l.Id, l.Ttl)
	if l.RemainingMs > 0 {
		out += fmt.Sprintf(", checkpoint at %v", time.Duration(l.RemainingMs)*time.Millisecond)
	}
	if len(l.Spans) > 0 {
		out += ", registered"
	}
	if l.Revoking {
		out += ", revoking"
	}
	return out
}

// showLeases lists the leases by ID, with their remaining time.
func showLeases(all []lessor.State) string {
	var b strings.Builder
	slices.SortFunc(all, func(a, b lessor.State) int { return cmp.Compare(a.Record.Id, b.Record.Id) })
	for _, l := range all {
		fmt.Fprintf(&b, "%s, %v left", describeRecord(l.Record), l.Left)
		if l.Ending {
			b.WriteString(", ending")
		}
		b.WriteString("\n")
	}
	return cmp.Or(b.String(), "none\n")
}

func describeLeases(c *kvdpb.ShardLeases) string {
	out := fmt.Sprintf("leases epoch=%d seq=%d:", c.Epoch, c.Seq)
	for _, l := range c.Set {
		out += " " + describeRecord(l) + ";"
	}
	for _, id := range c.Drop {
		out += fmt.Sprintf(" drop %d;", id)
	}
	return strings.TrimSuffix(out, ";")
}

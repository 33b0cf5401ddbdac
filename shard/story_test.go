package shard

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/coordinator"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/shard/shardstate"
	"github.com/kvd-io/kvd/shard/txn"
)

// TestReplicaMatchesExpectedOutputInScriptedScenarios runs the test scripts (stories) in testdata.
// A script decides when Raft commits, loses and delivers entries, and it advances the sequencer's
// clock.
//
// A script runs in virtual time, and each command starts only when all goroutines are blocked. So
// its output does not depend on the speed of the machine.
func TestReplicaMatchesExpectedOutputInScriptedScenarios(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		synctest.Test(t, func(t *testing.T) { runStory(t, path) })
	})
}

func runStory(t *testing.T, path string) {
	s := &story{t: t, seq: newFakeSequencer(), requests: make(map[string]*storyRequest), clock: &storyClock{t: time.Now()}}
	datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
		if s.hosts != nil {
			<-time.After(2 * forgetDelay) // lets the delayed requests of the previous command arrive
		}
		synctest.Wait()
		s.t, s.d = t, d
		f, ok := storyCommands[d.Cmd]
		if !ok {
			d.Fatalf(t, "unknown command %s", d.Cmd)
		}
		if s.right != nil {
			s.right.t, s.right.d = t, d
		}
		if d.HasArg("right") {
			return f(s.right)
		}
		return f(s)
	})
	s.g.close()
	if s.right != nil {
		s.right.g.close()
	}
}

// forgetDelay holds back a coordinator's request to remove a transaction record until all
// goroutines are blocked. An idle pipeline sends that step with its next log entry, but one that is
// still awake sends it at once. Without the delay, the log would depend on goroutine scheduling.
const forgetDelay = time.Nanosecond

// deliverScripted delivers a coordinator's message in a script.
func deliverScripted(m message) {
	if m.req.Part.GetForget().GetLazy() {
		time.AfterFunc(forgetDelay, m.deliver)
		return
	}
	m.deliver()
}

type story struct {
	t        *testing.T
	d        *datadriven.TestData
	seq      *fakeSequencer
	g        *fakeGroup
	sinks    []*recordingSink
	requests map[string]*storyRequest
	late     []fakeEntry
	clock    *storyClock
	leases   []*storyLeases
	// members holds, by name, the other members that have sent requests as transaction
	// coordinators.
	members map[string]*storyMember
	// right is the test state of the right neighbor shard, if there is one. A command with the
	// argument "right" runs against it.
	right *story
	// hosts is set if the replicas of both shards run on the same members.
	hosts *storyHosts
	// intercepted holds the steps that the command "intercept" has kept from this shard.
	intercepted []message
}

type storyRequest struct {
	done   chan string
	cancel context.CancelFunc
	result string
}

var storyCommands = map[string]func(*story) string{
	"cluster": func(s *story) string {
		n := 1
		limits := Limits{}
		s.scan("nodes", &n)
		s.scan("batch", &limits.BatchWrites)
		if !s.d.HasArg("neighbours") {
			desc := wholeShard()
			if start := s.optional("start"); start != nil {
				desc.Start = keyspace.User(start)
			}
			s.cluster(n, limits, desc)
			return ""
		}
		s.right = &story{t: s.t, d: s.d, seq: s.seq, requests: s.requests, clock: s.clock}
		if s.d.HasArg("colocated") {
			s.hosts = newStoryHosts(s.t, s.seq, n)
			s.hosts.setIntercept(deliverScripted)
			s.right.hosts = s.hosts
		}
		s.cluster(n, limits, leftShard())
		s.right.cluster(n, limits, rightShard())
		return ""
	},
	"lead": func(s *story) string {
		s.seq.set(func() { s.seq.mu.probes = 0 })
		if s.arg("node") == "0" {
			s.g.lead(nil)
		} else {
			s.g.lead(s.node())
		}
		return ""
	},
	"isolate": func(s *story) string { s.node().isolate(true); return "" },
	"rejoin":  func(s *story) string { s.node().isolate(false); return "" },
	"pause":   func(s *story) string { s.node().pause(true); return "" },
	"resume":  func(s *story) string { s.node().pause(false); return "" },
	"hold":    func(s *story) string { s.g.do(func() { s.g.mu.hold = true }); return "" },
	"commit":  func(s *story) string { s.g.commitAll(); return "" },
	// "commit-so-far" commits the current entries, and leaves later proposals uncommitted.
	"commit-so-far": func(s *story) string {
		s.g.do(func() { s.g.mu.committed = len(s.g.mu.entries) })
		return ""
	},
	// "expire" fails the lost proposals that have not got an outcome yet.
	"expire": func(s *story) string {
		s.g.do(func() {
			for _, e := range s.g.mu.dropped {
				e.proposal.finish(multiraft.Outcome{Kind: multiraft.NotAppended, Err: multiraft.ErrNotReady})
			}
			s.g.mu.dropped = nil
		})
		return ""
	},
	// "give-up" times out the proposals that "truncate" removed, which otherwise never get an
	// outcome.
	"give-up": func(s *story) string {
		for i := range s.late {
			if p := s.late[i].proposal; p != nil {
				p.finish(multiraft.Outcome{Kind: multiraft.Unknown, Err: multiraft.ErrTimeout})
				s.late[i].proposal = nil
			}
		}
		return ""
	},
	"split-done": func(s *story) string {
		var child uint64
		s.d.ScanArgs(s.t, "child", &child)
		if err := s.node().replica.SplitDone(context.Background(), child); err != nil {
			return describeError(err)
		}
		return "done\n"
	},
	"keys": func(s *story) string {
		sn := s.node().replica.Store().NewSnapshot()
		defer sn.Close()
		n, err := sn.Count(context.Background(), keyspace.Users(), 0)
		require.NoError(s.t, err)
		return fmt.Sprintf("%d keys in the store\n", n)
	},
	// "truncate" drops the uncommitted entries, as a new leader would. The command "late" appends
	// them again.
	"truncate": func(s *story) string {
		s.g.do(func() {
			s.late = append(s.late, s.g.mu.entries[s.g.mu.committed:]...)
			s.g.mu.entries = s.g.mu.entries[:s.g.mu.committed]
			s.g.mu.hold = false
		})
		return ""
	},
	"late": func(s *story) string {
		s.g.do(func() {
			s.g.mu.entries = append(s.g.mu.entries, s.late...)
			s.g.mu.committed = len(s.g.mu.entries)
			s.late = nil
		})
		return ""
	},
	"lose": func(s *story) string {
		kinds := map[string]multiraft.OutcomeKind{"off": 0, "not-appended": multiraft.NotAppended, "unknown": multiraft.Unknown, "silence": silence}
		s.g.do(func() { s.g.mu.lose = kinds[s.arg("kind")] })
		return ""
	},
	"clock": func(s *story) string {
		var ms int
		s.d.ScanArgs(s.t, "ms", &ms)
		s.seq.advance(time.Duration(ms) * time.Millisecond)
		return ""
	},
	"sequencer": (*story).sequencer,
	"await":     (*story).await,
	"put": func(s *story) string {
		put := &pb.PutRequest{Key: s.bytes("key"), Value: s.bytes("value")}
		if s.d.HasArg("bytes") {
			n := 0
			s.scan("bytes", &n)
			put.Value = make([]byte, n)
		}
		s.scan("lease", &put.Lease)
		return s.send(&Request{Put: put})
	},
	"delete": func(s *story) string {
		return s.send(&Request{Delete: &pb.DeleteRangeRequest{Key: s.bytes("key"), RangeEnd: s.optional("to")}})
	},
	"get": func(s *story) string {
		req := &Request{Range: &pb.RangeRequest{Key: s.bytes("key"), RangeEnd: s.optional("to")}}
		s.scan("rev", &req.Range.Revision)
		s.scan("read-rev", &req.ReadRev)
		req.Confirm = s.d.HasArg("confirm")
		return s.send(req)
	},
	// "create" creates the key if it is absent, and otherwise reads it.
	"create": func(s *story) string {
		return s.send(&Request{Txn: &pb.TxnRequest{
			Compare: []*pb.Compare{{Key: s.bytes("key"), Target: pb.Compare_CREATE, TargetUnion: &pb.Compare_CreateRevision{}}},
			Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: s.bytes("key"), Value: s.bytes("value")}}}},
			Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: s.bytes("key")}}}},
		}})
	},
	"cancel": func(s *story) string { s.requests[s.arg("name")].cancel(); return "" },
	"result": func(s *story) string {
		r := s.requests[s.arg("name")]
		if r.result == "" {
			select {
			case r.result = <-r.done:
			case <-time.After(waitTimeout):
				return "no answer"
			}
		}
		return r.result
	},
	"pending": func(s *story) string {
		r := s.requests[s.arg("name")]
		select {
		case r.result = <-r.done:
			return r.result
		default:
			return "pending"
		}
	},
	"log":     (*story).log,
	"state":   (*story).state,
	"release": (*story).release,
	// "let-go" allows a node that has released the shard to claim it again.
	"let-go":  func(s *story) string { s.node().replica.driver.letGo(); return "" },
	"split":   (*story).split,
	"resolve": (*story).resolve,
	"snapshot": func(s *story) string {
		var to int
		s.d.ScanArgs(s.t, "to", &to)
		return s.g.installSnapshot(s.node(), s.g.nodes[to-1])
	},
	// "events" prints the calls that the sink has received. It first waits for the sink, because a
	// client gets its response before the sink is notified.
	"events": func(s *story) string {
		n := s.node()
		sink := s.sinks[n.index]
		until(s.t, "the sink to be told", func() bool {
			applied, _ := n.replica.Applied()
			return sink.told() >= applied
		})
		return sink.take()
	},
	"renewals": func(s *story) string {
		return fmt.Sprintf("%d\n", s.node().replica.Stats().LeaseRenewals)
	},
	"alarms": func(s *story) string {
		return fmt.Sprintf("%d\n", s.node().replica.Stats().RevisionAlarms)
	},
}

func (s *story) cluster(n int, limits Limits, desc *kvdpb.Descriptor) {
	s.g = newFakeGroup(s.t)
	for range n {
		sink, leases := &recordingSink{}, &storyLeases{}
		s.sinks, s.leases = append(s.sinks, sink), append(s.leases, leases)
		leases.n = s.g.addNode(s.seq, func(c *Config) {
			c.Sink, c.Limits, c.Leases, c.now = sink, limits, leases, s.clock.now
			c.Shard, c.Descriptor = desc.Shard, desc
			c.Standby = func() bool {
				s.seq.mu.Lock()
				defer s.seq.mu.Unlock()
				return ownership.Reading{AuthVersion: s.seq.mu.auth}.Standby()
			}
			c.waits = waits{propose: waitTimeout, freeze: waitTimeout, quiet: waitTimeout, held: waitTimeout, latch: waitTimeout}
			if s.d.HasArg("expiry") {
				c.waits.latch = txn.LatchTimeout
			}
			s.hosts.configure(c)
			if s.d.HasArg("staging") {
				c.Sink = &stagingSink{recordingSink: sink}
			}
		})
		s.hosts.add(leases.n.replica)
	}
}

func (s *story) scan(name string, v any) { s.d.MaybeScanArgs(s.t, name, v) }

func (s *story) arg(name string) string {
	var v string
	s.d.ScanArgs(s.t, name, &v)
	return v
}

func (s *story) bytes(name string) []byte { return []byte(s.arg(name)) }

func (s *story) optional(name string) []byte {
	var v string
	if s.d.MaybeScanArgs(s.t, name, &v) {
		return []byte(v)
	}
	return nil
}

// node returns the node that the command names, or the first node by default.
func (s *story) node() *fakeNode {
	n := 1
	s.scan("node", &n)
	return s.g.nodes[n-1]
}

func (s *story) sequencer() string {
	s.seq.set(func() {
		m := &s.seq.mu
		s.scan("epoch", &m.epoch)
		s.scan("last", &m.last)
		s.scan("compact", &m.compact)
		s.scan("auth", &m.auth)
		var ms int
		if s.d.MaybeScanArgs(s.t, "reading", &ms) {
			m.reading = time.Duration(ms) * time.Millisecond
		}
		for _, a := range s.d.CmdArgs {
			switch a.Key {
			case "remote":
				m.remote = true
			case "local":
				m.remote = false
			case "not-serving":
				m.notServing = true
			case "serving":
				m.notServing = false
			case "hold":
				m.held = make(chan struct{})
			case "answer":
				close(m.held)
				m.held = nil
			}
		}
	})
	return ""
}

// await waits for the conditions in the command's arguments.
func (s *story) await() string {
	n := s.node()
	for _, a := range s.d.CmdArgs {
		switch a.Key {
		case "serving":
			until(s.t, "node serves", n.replica.Serving)
		case "epoch":
			var epoch uint64
			s.scan("epoch", &epoch)
			until(s.t, "epoch", func() bool {
				owner, e := n.replica.Owner()
				t := n.replica.tenure.Load()
				return e == epoch && (owner != n.cfg.Member || (t != nil && t.epoch == epoch))
			})
		case "waiting":
			until(s.t, "question of the wait-out", func() bool {
				s.seq.mu.Lock()
				defer s.seq.mu.Unlock()
				return s.seq.mu.probes > 0
			})
		case "over":
			until(s.t, "tenure over", func() bool { return n.replica.tenure.Load().Over() })
		case "proposed":
			var count int
			s.scan("proposed", &count)
			until(s.t, "entries in the log", func() bool {
				s.g.mu.Lock()
				defer s.g.mu.Unlock()
				return len(s.g.mu.entries) >= count
			})
		case "lost":
			var count int
			s.scan("lost", &count)
			until(s.t, "lost proposals", func() bool {
				s.g.mu.Lock()
				defer s.g.mu.Unlock()
				return len(s.g.mu.dropped) >= count
			})
		case "asked":
			var count int
			s.scan("asked", &count)
			until(s.t, "questions to the sequencer", func() bool {
				s.seq.mu.Lock()
				defer s.seq.mu.Unlock()
				return s.seq.mu.asked >= count
			})
		case "applied":
			var index uint64
			s.scan("applied", &index)
			require.NoError(s.t, n.replica.AwaitApplied(context.Background(), index))
		case "registered":
			var count int
			s.scan("registered", &count)
			l := s.leases[n.index]
			until(s.t, "registrations", func() bool {
				l.mu.Lock()
				defer l.mu.Unlock()
				return l.asked >= count
			})
		case "revision":
			var rev int64
			s.scan("revision", &rev)
			until(s.t, "revision", func() bool {
				_, last := n.replica.Applied()
				return last >= rev
			})
		case "barriers":
			var count int
			s.scan("barriers", &count)
			until(s.t, "barriers", func() bool { return n.replica.tenure.Load().pipeline.Backlog().Barriers >= count })
		case "queued":
			var count int
			s.scan("queued", &count)
			until(s.t, "writes in the queue", func() bool { return n.replica.tenure.Load().pipeline.Backlog().Queued >= count })
		case "stopped":
			until(s.t, "the owner to stop", func() bool { return n.replica.tenure.Load().frozen.Load() })
		case "absorbing":
			until(s.t, "an absorb in line", func() bool { return n.replica.tenure.Load().pipeline.Backlog().Absorbing })
		case "settled":
			until(s.t, "no part and no record", func() bool { return s.txns() == "none\n" })
		}
	}
	return ""
}

// begin registers a request under the name that the command gives.
func (s *story) begin() (*storyRequest, context.Context) {
	ctx, cancel := context.WithCancel(context.Background())
	s.t.Cleanup(cancel)
	r := &storyRequest{done: make(chan string, 1), cancel: cancel}
	s.requests[s.arg("name")] = r
	return r, ctx
}

func (s *story) send(req *Request) string {
	r, ctx := s.begin()
	req.Ctx = ctx
	s.scan("auth", &req.Auth)
	if s.d.HasArg("exempt") {
		req.Auth = ownership.AuthExempt
	}
	if s.d.HasArg("member") {
		req.Session = s.member().session
	}
	req.Done = func(reply *Reply, err error) { r.done <- describe(reply, err) }
	s.node().replica.Do(req)
	return ""
}

func describe(reply *Reply, err error) string {
	if err != nil {
		return describeError(err)
	}
	if reply.Part != nil {
		return describePart(reply.Part)
	}
	var b strings.Builder
	fmt.Fprintf(&b, "revision %d", reply.Revision)
	rng := reply.Range
	if txn := reply.Txn; txn != nil {
		fmt.Fprintf(&b, " succeeded=%v", txn.Succeeded)
		rng = txn.Responses[len(txn.Responses)-1].GetResponseRange()
	}
	if reply.Delete != nil {
		fmt.Fprintf(&b, " deleted=%d", reply.Delete.Deleted)
	}
	if rng != nil {
		for _, kv := range rng.Kvs {
			fmt.Fprintf(&b, " %s=%s@%d", kv.Key, kv.Value, kv.ModRevision)
		}
		if len(rng.Kvs) == 0 {
			b.WriteString(" nothing")
		}
	}
	return b.String() + "\n"
}

func describeError(err error) string {
	var notOwner *NotOwnerError
	var ambiguous *AmbiguousError
	var wrongRange *WrongRangeError
	switch {
	case errors.Is(err, coordinator.ErrRetry):
		return "retry\n"
	case errors.As(err, &ambiguous), errors.Is(err, coordinator.ErrUnknown):
		return "ambiguous\n"
	case errors.As(err, &notOwner):
		return "not owner\n"
	case errors.As(err, &wrongRange):
		return "wrong range\n"
	}
	return "error: " + err.Error() + "\n"
}

// log prints the committed entries, and whether each was accepted.
func (s *story) log() string {
	s.g.mu.Lock()
	entries := s.g.mu.entries[:s.g.mu.committed]
	s.g.mu.Unlock()
	var b strings.Builder
	from, to := 1, len(entries)
	s.scan("from", &from)
	s.scan("to", &to)
	var replay shardstate.State
	for i, e := range entries {
		line := describeCommand(&replay, e.cmd)
		if from <= i+1 && i+1 <= to {
			fmt.Fprintf(&b, "%d %s\n", i+1, line)
		}
	}
	return b.String()
}

// describeCommand formats a command, and applies it to the state to show whether it is accepted.
func describeCommand(s *shardstate.State, cmd []byte) string {
	if command.IsBatch(cmd) {
		var batch command.Batch
		if err := batch.Decode(cmd); err != nil {
			return err.Error()
		}
		revs := make([]int64, len(batch.Txns))
		for i, t := range batch.Txns {
			revs[i] = t.Revision
		}
		rejection := s.CheckWrites(&batch)
		if rejection == shardstate.Accepted {
			s.ApplyWrites(&batch)
		}
		return fmt.Sprintf("write epoch=%d seq=%d revisions=%v%s", batch.Epoch, batch.Seq, revs, rejected(rejection))
	}
	var c kvdpb.ShardCommand
	if err := proto.Unmarshal(cmd, &c); err != nil {
		return err.Error()
	}
	rejection := s.Check(&c)
	what := ""
	switch k := c.GetCommand().(type) {
	case *kvdpb.ShardCommand_Init:
		what = "init"
	case *kvdpb.ShardCommand_Claim:
		what = fmt.Sprintf("claim member=%d previous=%d", k.Claim.Member, k.Claim.PreviousEpoch)
	case *kvdpb.ShardCommand_Serving:
		what = fmt.Sprintf("serving epoch=%d", k.Serving.Epoch)
	case *kvdpb.ShardCommand_Release:
		what = fmt.Sprintf("release epoch=%d", k.Release.Epoch)
	case *kvdpb.ShardCommand_Split:
		what = fmt.Sprintf("split epoch=%d child=%d", k.Split.Epoch, k.Split.Child.Shard)
	case *kvdpb.ShardCommand_SplitDone:
		what = fmt.Sprintf("split done epoch=%d child=%d", k.SplitDone.Epoch, k.SplitDone.Child)
	case *kvdpb.ShardCommand_Compact:
		what = fmt.Sprintf("compact revision=%d", k.Compact.Revision)
	case *kvdpb.ShardCommand_Transactions:
		return describeTransactions(s, k.Transactions, rejection == shardstate.Accepted) + rejected(rejection)
	case *kvdpb.ShardCommand_Leases:
		what = describeLeases(k.Leases)
	default:
		what = describeMerge(&c)
	}
	if rejection == shardstate.Accepted {
		s.Apply(&c)
	}
	return what + rejected(rejection)
}

func rejected(r shardstate.Rejection) string {
	if r == shardstate.Accepted {
		return ""
	}
	return " (rejected: " + r.String() + ")"
}

func (s *story) state() string {
	n := s.node()
	v := n.replica.view.Load()
	o := v.Ownership
	_, rev := n.replica.Applied()
	out := fmt.Sprintf("epoch %d of member %d, span %v, generation %d, revision %d, %s\n",
		o.Epoch, o.Member, v.Span, v.Generation(), rev, n.replica.Phase())
	if v.Pending != nil {
		out += fmt.Sprintf("pending child %d of %v\n", v.Pending.Shard, shardstate.SpanOf(v.Pending))
	}
	return out
}

func (s *story) release() string {
	r, ctx := s.begin()
	n := s.node()
	var to uint64
	s.scan("to", &to)
	go func() {
		if err := n.replica.Release(ctx, to, nil); err != nil {
			r.done <- describeError(err)
			return
		}
		r.done <- "released\n"
	}()
	return ""
}

func (s *story) split() string {
	r, ctx := s.begin()
	n := s.node()
	parent := n.replica.Descriptor()
	child := &kvdpb.Descriptor{Shard: 8, Parent: fakeShard, Start: keyspace.User(s.bytes("key")), End: parent.End}
	s.scan("child", &child.Shard)
	generation := parent.Generation + 1
	go func() {
		if err := n.replica.Split(ctx, child, generation, nil); err != nil {
			if errors.Is(err, ErrSplitAborted) {
				r.done <- "aborted: " + err.Error() + "\n"
			} else {
				r.done <- "not known: " + err.Error() + "\n"
			}
			return
		}
		r.done <- "split\n"
	}()
	return ""
}

func (s *story) resolve() string {
	r, ctx := s.begin()
	n := s.node()
	var rev int64
	s.scan("rev", &rev)
	go func() {
		res, err := n.replica.Resolve(ctx, rev)
		if err != nil {
			r.done <- describeError(err)
			return
		}
		r.done <- fmt.Sprintf("resolved %d at index %d, generation %d, span %v\n", res.Revision, res.Applied, res.Generation, res.Span)
	}()
	return ""
}

// installSnapshot streams another node's state to a paused node.
func (g *fakeGroup) installSnapshot(from, to *fakeNode) string {
	captured, err := from.replica.PrepareSnapshot()
	require.NoError(g.t, err)
	var stream bytes.Buffer
	require.NoError(g.t, from.replica.SaveSnapshot(captured, &stream, nil))
	// Wait for any apply that was in progress when the node was paused.
	to.applying.Lock()
	defer to.applying.Unlock()
	to.mu.Lock()
	require.True(g.t, to.mu.paused, "a snapshot replaces apply")
	to.mu.Unlock()
	require.NoError(g.t, to.replica.RecoverFromSnapshot(&stream, nil))
	applied, _ := to.replica.Applied()
	to.mu.Lock()
	to.mu.applied = int(applied)
	to.mu.Unlock()
	return fmt.Sprintf("installed up to index %d\n", applied)
}

// recordingSink is a Sink that records its calls.
type recordingSink struct {
	mu    sync.Mutex
	lines []string
	upTo  uint64
}

// heard records that the sink has received all events up to a raft index.
func (s *recordingSink) heard(index uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.upTo = max(s.upTo, index)
}

func (s *recordingSink) told() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.upTo
}

func (s *recordingSink) note(format string, args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lines = append(s.lines, fmt.Sprintf(format, args...))
}

func (s *recordingSink) take() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	lines := s.lines
	s.lines = nil
	return strings.Join(lines, "")
}

func (s *recordingSink) Opened(shard uint64, _ *kvdpb.Descriptor, applied uint64, last int64) {
	s.note("opened at index %d, revision %d\n", applied, last)
	s.heard(applied)
}

func (s *recordingSink) Applied(_ uint64, index uint64, events []Event) {
	defer s.heard(index)
	for _, e := range events {
		key, _ := keyspace.UserKey(e.KV.Key)
		others := ""
		if !e.Sole {
			others = ", and other shards may have more"
		}
		if e.Tombstone {
			s.note("%d.%d delete %s%s\n", e.Revision, e.Sub, key, others)
		} else {
			s.note("%d.%d put %s=%s created %d, version %d%s\n", e.Revision, e.Sub, key, e.KV.Value, e.KV.CreateRevision, e.KV.Version, others)
		}
	}
}

func (s *recordingSink) Restored(_ uint64, d *kvdpb.Descriptor, applied uint64, last int64) {
	s.note("restored at index %d, revision %d, span %v\n", applied, last, shardstate.SpanOf(d))
	s.heard(applied)
}

func (s *recordingSink) Split(parent, child *kvdpb.Descriptor, applied uint64, revision int64) {
	s.note("split at index %d, revision %d: %v, %v\n", applied, revision, shardstate.SpanOf(parent), shardstate.SpanOf(child))
}

func (s *recordingSink) Absorbed(d *kvdpb.Descriptor, applied uint64, revision int64) {
	s.note("absorbed at index %d, revision %d: %v\n", applied, revision, shardstate.SpanOf(d))
	s.heard(applied)
}

func (*recordingSink) Staged(uint64, string, int, func() ([]Event, error)) {}

func (s *recordingSink) Closed(uint64) { s.note("closed\n") }

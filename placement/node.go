package placement

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/sequencer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// Node is this member's part of the placement group: its replica's view, the
// sequencer while this member owns the group, and the client of the sequencer
// wherever it is.
//
// Order of use: NewNode, start the raft replica with Machine as its state
// machine, Start; in the end Stopping, Release, Close, and only then stop the
// replica.
type Node struct {
	cfg     Config
	log     *zap.Logger
	machine *Machine
	seq     *sequencer.Sequencer
	client  *sequencer.Client
	leaving *leaving
	stats   sequencer.Counters
	// attendance is the scheduler's.
	attendance attendance

	view atomic.Pointer[clusterstate.View]
	// recent are the last views.
	recent recentViews
	// learner tells whether this member is one.
	learner atomic.Bool
	// leaderless tells that this member hears of no leader of the group; noting is held to find
	// out.
	leaderless atomic.Bool
	noting     sync.Mutex
	news       news

	tend, renew, extend, yields, follow wake
	// term is the largest term that was told.
	term atomic.Uint64
	// hold suspends claims while leadership is being handed to another member.
	hold atomic.Bool
	// takeOver is the released epoch that this member was asked to succeed.
	takeOver atomic.Uint64
	// removing is held by whoever removes a member.
	removing chan struct{}
	// standing is the tenure's proposal under way.
	standing atomic.Pointer[standing]

	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	close  sync.Once
}

// wake is a bell that may be rung often and is answered once.
type wake chan struct{}

func newWake() wake { return make(wake, 1) }

func (w wake) ring() {
	select {
	case w <- struct{}{}:
	default:
	}
}

// NewNode makes a node that does nothing until its replica applies entries and
// Start is called.
func NewNode(cfg Config) (*Node, error) {
	if err := cfg.fill(); err != nil {
		return nil, err
	}
	n := &Node{cfg: cfg, log: cfg.Logger, tend: newWake(), renew: newWake(), extend: newWake(), yields: newWake(), follow: newWake(), removing: make(chan struct{}, 1)}
	n.ctx, n.cancel = context.WithCancel(context.Background())
	n.news.init()
	n.view.Store(clusterstate.NewState().View(nil, 0))
	n.machine = NewMachine(cfg.Open, n.applied)
	n.machine.markDir = cfg.Stamp
	n.seq = &sequencer.Sequencer{
		Me:         sequencer.Identity{Member: cfg.Member, Replica: cfg.Replica, Incarnation: cfg.Incarnation},
		Clock:      cfg.Clock,
		Quorum:     cfg.ReadMode == ReadQuorum,
		Reply:      n.reply,
		WakeRenew:  n.renew.ring,
		WakeWindow: n.extend.ring,
		Stats:      &n.stats,
	}
	n.client = &sequencer.Client{
		Me:          cfg.Member,
		Incarnation: cfg.Incarnation,
		Post:        n.post,
		Sequencer:   n.sequencer,
		RetryAfter:  cfg.Election / 2,
		NewTimer:    sequencer.NewTimer,
		Stats:       &n.stats,
		Closed:      make(chan struct{}),
	}
	n.leaving = newLeaving()
	n.attendance.absences = absences{}
	return n, nil
}

// Machine is the state machine of this node's replica.
func (n *Node) Machine() *Machine { return n.machine }

// Start begins the node's work: claiming, renewing, telling subscribers.
func (n *Node) Start() {
	for _, run := range []func(){(&claimant{Node: n}).runTenure, n.runRenewal, n.runWindow, func() { n.news.run(n.ctx, n.View, n.client.Kick) }, n.runGreeting, n.runYield, n.runGroup, n.runLeader, n.runScheduler, n.runRaise, n.runHistory} {
		n.wg.Add(1)
		go func() {
			defer n.wg.Done()
			run()
		}()
	}
	n.tend.ring()
}

// Close ends all waits and stops the node's work. It releases nothing: see
// Release.
func (n *Node) Close() {
	n.close.Do(func() {
		n.cancel()
		n.client.Close()
		n.wg.Wait()
	})
}

// applied takes in a view that the state machine has written. It runs on the
// goroutine that applies, and neither blocks nor calls raft.
func (n *Node) applied(v *clusterstate.View) {
	if m := v.Member(n.cfg.Member); m != nil {
		n.learner.Store(m.Learner)
	}
	old := n.view.Swap(v)
	n.recent.add(v)
	n.seq.Observe(v)
	if v.SameNews(old) {
		return
	}
	n.tend.ring()
	n.follow.ring()
	n.news.announce()
}

// Changed returns a channel that is closed with the next change of members,
// descriptors, settings or ownership. Take it before looking.
func (n *Node) Changed() <-chan struct{} { return n.news.next() }

// View returns what this member has applied. It may lag behind; see Barrier.
func (n *Node) View() *clusterstate.View { return n.view.Load() }

// Map returns the range map that this member has applied.
func (n *Node) Map() *clusterstate.Map { return n.View().Map }

// Members returns the members of the cluster, by id, as this member has applied
// them. The caller must not change them.
func (n *Node) Members() []*kvdpb.Member { return n.View().Members }

// Learner tells whether this member is a learner.
func (n *Node) Learner() bool { return n.learner.Load() }

// ClusterID returns the cluster's id; zero until the first entry is applied.
func (n *Node) ClusterID() uint64 { return n.View().ClusterID }

func (n *Node) sequencer() (member, epoch uint64) {
	own := &n.View().Ownership
	if own.Released {
		return 0, own.Epoch
	}
	return own.Member, own.Epoch
}

// Serving tells whether this member is the sequencer and serves.
func (n *Node) Serving() bool {
	own := n.View().Ownership
	return n.owns(own) && own.Serving
}

// owns tells whether this very process owns the placement group.
func (n *Node) owns(own ownership.State) bool {
	return own.IsOwner(n.cfg.Member, n.cfg.Replica, n.cfg.Incarnation) && !own.Released
}

// Term returns the raft term of the placement group, which answers clients as
// the term of the cluster. It never falls, and stays while there is no leader.
func (n *Node) Term() uint64 {
	_, term := n.cfg.Raft.Leader()
	for {
		last := n.term.Load()
		if term <= last {
			return last
		}
		if n.term.CompareAndSwap(last, term) {
			return term
		}
	}
}

// Counters returns what the node counts.
func (n *Node) Counters() *sequencer.Counters { return &n.stats }

// Subscribe calls fn with the newest view after each change of members,
// descriptors, ownership, alarms or compaction revision, and once at the beginning. Calls
// come one after another on one goroutine for all subscribers, outside any lock;
// views that follow fast are told as one. The returned function ends the
// subscription; a call that is under way may still end after it.
func (n *Node) Subscribe(fn func(*clusterstate.View)) (cancel func()) {
	return n.news.subscribe(fn)
}

// Barrier returns once this member has applied every change that was finished
// when it was called.
func (n *Node) Barrier(ctx context.Context) error {
	return n.retry(ctx, func(ctx context.Context) (bool, error) {
		// A read that is lost in a change of leader never ends by itself.
		ctx, cancel := context.WithTimeout(ctx, n.cfg.Election)
		defer cancel()
		err := n.cfg.Raft.ReadIndex(ctx)
		return err == nil, err
	})
}

// retry calls try until it is done, with growing pauses. It ends with the
// context's error, joined with the last one of try.
func (n *Node) retry(ctx context.Context, try func(context.Context) (done bool, err error)) error {
	pause := newPause(sequencer.Soon, sequencer.Later)
	defer pause.stop()
	for {
		changed := n.Changed()
		done, err := try(ctx)
		if done {
			return err
		}
		select {
		case <-ctx.Done():
			return errors.Join(ctx.Err(), err)
		case <-n.ctx.Done():
			return sequencer.ErrClosed
		case <-changed:
		case <-pause.after():
		}
	}
}

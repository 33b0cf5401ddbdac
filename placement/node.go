package placement

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/sequencer"
)

// Node is this member's part of the placement group. It holds the local replica's view and the
// client for the sequencer, and runs the sequencer while this member owns the group.
//
// To start, call NewNode, start the raft replica with Machine as its state machine, and call Start.
// To shut down, call Stopping, Release and Close, and only then stop the replica.
type Node struct {
	*local
	machine *Machine

	// Each component has its own state and goroutines. None of them refers to the Node.
	sequencing *sequencing
	claimant   *claimant
	leaving    *leaving
	updates    *updater
	group      *groupKeeper
	scheduler  *schedulerLoop
	raiser     *raiser
	leader     *leaderWatch

	// recent holds the latest snapshots of the cluster state, so that replicas can be compared by
	// checksum (see fingerprint.go).
	recent recentViews
	// learner is true while this member is a learner.
	learner atomic.Bool
	// term is the largest term that Term has returned.
	term atomic.Uint64

	cancel context.CancelFunc
	wg     sync.WaitGroup
	close  sync.Once
}

// NewNode returns a node that does nothing until its replica applies entries and Start is called.
func NewNode(cfg Config) (*Node, error) {
	if err := cfg.fill(); err != nil {
		return nil, err
	}
	l := &local{cfg: cfg, log: cfg.Logger}
	n := &Node{local: l, sequencing: newSequencing(l), leaving: newLeaving(l), leader: &leaderWatch{local: l}}
	n.leader.outage.began = cfg.LastWrite
	l.ctx, n.cancel = context.WithCancel(context.Background())
	l.notifier.init()
	l.view.Store(clusterstate.NewState().View(nil, 0))
	n.machine = NewMachine(cfg.Open, n.applied)
	n.machine.markDir = cfg.RecordLevel
	n.claimant = &claimant{local: l, seq: n.sequencing.seq, leaving: n.leaving, checkOwnership: newWake(), checkYield: newWake()}
	n.updates = &updater{local: l, removing: make(chan struct{}, 1)}
	n.group = &groupKeeper{local: l, updates: n.updates, claimant: n.claimant, follow: newWake(), snapshot: n.Snapshot}
	n.scheduler = newSchedulerLoop(l, n.updates, n.group.follow)
	n.raiser = &raiser{local: l, updates: n.updates}
	return n, nil
}

// Machine returns the state machine of this node's replica.
func (n *Node) Machine() *Machine { return n.machine }

// Start starts the node's background goroutines. Among other tasks, they claim ownership of the
// placement group, confirm the sequencer and notify subscribers. Those that the rise to
// version.Oldest does not need wait for it.
func (n *Node) Start() {
	for _, run := range []func(){
		n.claimant.runOwnership, n.claimant.runYield, n.sequencing.runConfirmations,
		func() { n.notifier.run(n.ctx, n.View, n.sequencing.client.Kick) },
		n.leaving.runGreeting, n.leader.run, n.raiser.run, n.raiser.runTakeover,
	} {
		n.wg.Go(run)
	}
	history := &historyKeeper{local: n.local, updates: n.updates, sequencing: n.sequencing, leader: n.leader}
	for _, run := range []func(){n.sequencing.runWindow, n.group.run, n.scheduler.run, history.run} {
		n.wg.Go(func() {
			if n.AwaitOldest(n.ctx) == nil {
				run()
			}
		})
	}
	n.claimant.checkOwnership.signal()
}

// Close cancels all waiting calls and stops the background goroutines. It does not release the
// ownership; see Release.
func (n *Node) Close() {
	n.close.Do(func() {
		n.cancel()
		n.sequencing.client.Close()
		n.wg.Wait()
	})
}

// applied publishes a new view of the cluster state to the node's components. The state machine
// calls it on the apply goroutine after each write, so it must not block or call raft.
func (n *Node) applied(v *clusterstate.View) {
	if m := v.Member(n.cfg.Member); m != nil {
		n.learner.Store(m.Learner)
	}
	old := n.view.Swap(v)
	n.recent.add(v)
	n.sequencing.seq.Observe(v)
	if v.SameNews(old) {
		return
	}
	if n.cfg.Observer != nil && old != nil && v.Ownership.IsOwner(n.cfg.Member, n.cfg.Replica, n.cfg.Incarnation) {
		n.cfg.Observer(old, v)
	}
	n.claimant.checkOwnership.signal()
	n.group.follow.signal()
	n.notifier.announce()
}

// Learner reports whether this member is a learner.
func (n *Node) Learner() bool { return n.learner.Load() }

// Term returns the placement group's raft term, which clients see as the cluster's term. It never
// decreases, and stays the same while there is no leader. In a cluster that was converted from
// etcd, it continues after etcd's last term.
func (n *Node) Term() uint64 {
	_, term := n.cfg.Raft.Leader()
	term += n.View().BaseTerm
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

// Counters returns the node's metrics.
func (n *Node) Counters() *sequencer.Counters { return &n.stats }

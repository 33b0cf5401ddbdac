package backup

import (
	"context"
	"errors"
	"math"
	"os"
	"path/filepath"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/shard/ownership"
)

// raftLogs is the part of Replicas that a copy needs.
type raftLogs interface {
	Unapplied(shard, replica, applied uint64, fn func(cmd []byte) error) error
	Engine() *mvcc.Engine
}

// tailCopy is a temporary copy of a replica that has applied the replica's whole log, for a
// snapshot without quorum. It must never change the running replica or its log.
//
// A replica applies an entry only once it knows that the entry is committed, and it does not store
// that knowledge at once. Without quorum, its log can therefore hold acknowledged writes that it
// never applies, above all after a restart. The same entries may also be writes that were never
// acknowledged. Their clients were told that the outcome is unknown.
type tailCopy struct {
	*shard.Replica
	// Commits lists the cross-shard commits that the copy has applied in addition to the replica.
	// Commits up to the revision Forgotten may be missing from the list.
	Commits   []crossshard.Commit
	Forgotten int64
	dir       string
}

var errFound = errors.New("the log has an unapplied command")

// applyRaftTail copies a replica into a new directory within parent, and applies the rest of its
// log. The copy uses hard links, so parent must be on the same file system. applyRaftTail returns
// nil if the replica has applied its whole log.
func applyRaftTail(ctx context.Context, logs raftLogs, r *shard.Replica, parent string) (*tailCopy, error) {
	applied, _ := r.Applied()
	if err := logs.Unapplied(r.Shard(), r.ID(), applied, func([]byte) error { return errFound }); !errors.Is(err, errFound) {
		return nil, err
	}
	dir, err := os.MkdirTemp(parent, "tail")
	if err != nil {
		return nil, err
	}
	c := &tailCopy{dir: dir}
	if err := c.fill(ctx, logs, r); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (c *tailCopy) fill(ctx context.Context, logs raftLogs, r *shard.Replica) (err error) {
	store := filepath.Join(c.dir, "store")
	if err := r.Store().Checkpoint(store); err != nil {
		return err
	}
	// No claim in the log matches this identity, so the copy never becomes the owner and needs
	// neither Raft, a sequencer nor workers.
	const none = math.MaxUint64
	txns := &recorder{}
	if c.Replica, err = shard.New(shard.Config{
		Member: none, Incarnation: none, Shard: r.Shard(), Replica: none, Engine: logs.Engine(), Dir: store, Txns: txns,
		Raft: struct{ shard.Raft }{}, Sequencer: struct{ ownership.Sequencer }{}, Workers: &shard.Workers{},
	}); err != nil {
		return err
	}
	index, err := c.Open(nil)
	if err != nil {
		return err
	}
	_, opened := c.Applied()
	if err := logs.Unapplied(r.Shard(), r.ID(), index, func(cmd []byte) error {
		index++ // the effect of a command does not depend on its index
		return errors.Join(ctx.Err(), c.Replica.Apply([]multiraft.Entry{{Index: index, Cmd: cmd}}))
	}); err != nil {
		return err
	}
	if c.Commits, c.Forgotten = txns.ledger.Observe(func() {}); c.Forgotten <= opened {
		c.Forgotten = 0 // the member's own ledger covers those revisions
	}
	return nil
}

// Close deletes the copy.
func (c *tailCopy) Close() (err error) {
	if c.Replica != nil {
		err = c.Replica.Close()
	}
	return errors.Join(err, os.RemoveAll(c.dir))
}

// recorder gives a copy a ledger of its own. A replica that is not an owner calls no other method.
type recorder struct {
	shard.TxnResolver
	ledger crossshard.Ledger
}

// Ledger implements shard.TxnResolver.
func (r *recorder) Ledger() *crossshard.Ledger { return &r.ledger }

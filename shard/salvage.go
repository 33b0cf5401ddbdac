package shard

import (
	"errors"
	"fmt"
	"math"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// Salvage creates in dir the initial store of the new shard into, from a stopped replica of an old
// shard. scratch holds a copy of that replica's store, to which Salvage first applies the entries
// that log yields, committed or not. The range of into must be within the old shard's range at the
// end of the log, or within the range of its unfinished split.
func Salvage(engine *mvcc.Engine, old uint64, scratch string, log func(applied uint64, fn func(multiraft.Entry) error) error,
	into *kvdpb.Descriptor, dir string,
) (err error) {
	// No claim in the log matches this identity, so the replica never becomes the owner and needs
	// neither Raft, a sequencer nor workers.
	const none = math.MaxUint64
	r, err := New(Config{
		Member: none, Incarnation: none, Shard: old, Replica: none, Joined: true, Engine: engine, Dir: scratch,
		Raft: struct{ Raft }{}, Sequencer: struct{ ownership.Sequencer }{}, Workers: &Workers{},
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.Close()) }()
	applied, err := r.Open(nil)
	if err != nil {
		return err
	}
	if err := log(applied, func(e multiraft.Entry) error { return r.Apply([]multiraft.Entry{e}) }); err != nil {
		return err
	}
	state, span := &r.fsm.State, shardstate.SpanOf(into)
	if !state.Span.ContainsSpan(span) && (state.Pending == nil || !shardstate.SpanOf(state.Pending).ContainsSpan(span)) {
		return fmt.Errorf("shard %d has the keys %s at the end of its log, not %s", old, state.Span, span)
	}
	records, revision, err := state.Successor(r.Store(), into)
	if err != nil {
		return err
	}
	if err := engine.Seed(dir, r.Store(), span, revision, records); err != nil {
		return err
	}
	return engine.Forget(dir)
}

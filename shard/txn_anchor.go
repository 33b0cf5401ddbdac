package shard

import (
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/internal/pipeline"
	"github.com/kvd-io/kvd/shard/internal/txn"
)

// anchorCommit carries a [txn.Commit] through the write pipeline. The transaction keeps its own
// latches. The holder takes latches only if the write moves to the next epoch.
type anchorCommit struct {
	holder
	commit *txn.Commit
}

// Commit implements txn.Caller.
func (c *partCall) Commit(commit *txn.Commit) {
	w := &anchorCommit{holder{first: c.t, t: c.t, req: c.req, latches: commit.Latches}, commit}
	w.out.Txn, w.out.Size = commit.Txn, commit.Size
	w.out.Bytes = command.TxnOverhead + len(commit.Txn.Record)
	for i := range commit.Txn.Effects {
		w.out.Bytes += command.EffectSize(&commit.Txn.Effects[i])
	}
	w.send(w)
}

// Applied implements pipeline.Sender.
func (w *anchorCommit) Applied() {
	w.holder.Applied()
	w.commit.Unlatch()
}

// Answer implements pipeline.Sender. It records the outcome even if the coordinator has already got
// an ambiguous result, because the participating shards will ask for it.
func (w *anchorCommit) Answer(o pipeline.Outcome) {
	reply := w.commit.Applied(w.out.Txn.Revision)
	if w.firstAnswer() {
		w.req.Done(&Reply{Part: reply, Revision: reply.Revision, Applied: o.Index, Generation: w.t.view().Generation()}, nil)
	}
}

// Abandon implements pipeline.Sender.
func (w *anchorCommit) Abandon(err error) {
	w.commit.Unlatch()
	w.commit.Abandon()
	w.holder.Abandon(err)
}

func (w *anchorCommit) moveTo(t *tenure) error {
	if err := w.holder.moveTo(t); err != nil {
		return err
	}
	w.commit.MoveTo(t.parts)
	return nil
}

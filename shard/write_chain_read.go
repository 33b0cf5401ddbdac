package shard

import (
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/internal/store/overlay"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/shard/internal/pipeline"
)

// chainReader reads keys as they will be after the earlier writes of a [writeChain].
type chainReader struct {
	overlay.Reader
	eval.Attacher
	// written has the changes of the chain's first seen writes.
	written overlay.Writes
	seen    int
	// bytes is the size of the keys and values that have been read.
	bytes int
}

// maxChainReadBytes limits how much data the requests of one [writeChain] read, because their
// responses stay in memory until the chain has applied.
const maxChainReadBytes = 4 << 20

// advance prepares the reader for the next request of a chain.
func (r *chainReader) advance(chain []*pipeline.Write, stored *latchedReader) {
	r.Writes, r.Base, r.Attacher = &r.written, stored, stored
	for ; r.seen < len(chain); r.seen++ {
		r.written.Add(overlay.Provisional(r.seen), chain[r.seen].Txn.Effects)
	}
}

func (r *chainReader) Get(key []byte, _ int64) (*mvccpb.KeyValue, error) {
	kv, err := r.Reader.Get(key, 0)
	r.bytes += len(key) + len(kv.GetValue())
	return kv, err
}

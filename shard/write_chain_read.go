package shard

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/internal/store/overlay"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/shard/internal/pipeline"
)

// chainReader reads keys as they will be after the earlier writes of a [writeChain].
type chainReader struct {
	overlay.Reader
	eval.Attacher
	stored latchedReader
	// written has the changes of the chain's first seen writes.
	written overlay.Writes
	seen    int
	// bytes is the size of the keys and values that have been read.
	bytes int
	// scanLeft is how many more bytes the current request may scan.
	scanLeft int
	// scanned is set once any request has scanned a key range.
	scanned bool
}

const (
	// maxChainReadBytes limits how much data the requests of one [writeChain] read, because their
	// responses stay in memory until the chain has applied.
	maxChainReadBytes = 4 << 20
	// maxChainScanBytes limits how much data one of the requests reads from key ranges. It is below
	// the size at which a delete becomes a bulk delete.
	maxChainScanBytes = 1 << 20
	// scannedKeyOverhead is the memory that a scanned key needs, apart from its name and value.
	scannedKeyOverhead = 128
)

// errTooLargeForChain stops the evaluation of a request that exceeds maxChainScanBytes.
var errTooLargeForChain = errors.New("the request scans too much data for a chain")

// advance prepares the reader for the next request of a chain.
func (r *chainReader) advance(chain []*pipeline.Write) {
	r.Writes, r.Base, r.Attacher = &r.written, &r.stored, &r.stored
	r.scanLeft = maxChainScanBytes
	for ; r.seen < len(chain); r.seen++ {
		r.written.Add(overlay.Provisional(r.seen), chain[r.seen].Txn.Effects)
	}
}

func (r *chainReader) Get(key []byte, _ int64) (*mvccpb.KeyValue, error) {
	kv, err := r.Reader.Get(key, 0)
	r.bytes += len(key) + len(kv.GetValue())
	return kv, err
}

func (r *chainReader) Range(ctx context.Context, span keyspace.Span, o mvcc.RangeOptions, fn func(*mvccpb.KeyValue) bool) error {
	r.scanned = r.scanned || !span.IsKey()
	err := r.Reader.Range(ctx, span, o, func(kv *mvccpb.KeyValue) bool {
		size := len(kv.Key) + len(kv.Value) + scannedKeyOverhead
		r.bytes += size
		r.scanLeft -= size
		return r.scanLeft >= 0 && fn(kv)
	})
	if err == nil && r.scanLeft < 0 {
		return errTooLargeForChain
	}
	return err
}

// Count scans a key range, because the store's Count may read any number of keys.
func (r *chainReader) Count(ctx context.Context, span keyspace.Span, _ int64) (count int64, err error) {
	err = r.Range(ctx, span, mvcc.RangeOptions{KeysOnly: true}, func(*mvccpb.KeyValue) bool {
		count++
		return true
	})
	return count, err
}

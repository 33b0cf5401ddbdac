package node

import (
	"bytes"
	"iter"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// row is a key together with its version in each of several snapshots of the store. An entry is nil
// if the key did not exist in that snapshot.
type row struct {
	key    []byte
	values []*mvccpb.KeyValue
}

// merged joins sorted key sequences, and yields one row per key, in key order. A row is valid only
// until the next iteration.
func merged(states ...iter.Seq2[*mvccpb.KeyValue, error]) iter.Seq2[row, error] {
	return func(yield func(row, error) bool) {
		heads := make([]*mvccpb.KeyValue, len(states))
		next := make([]func() error, len(states))
		for i, state := range states {
			pull, stop := iter.Pull2(state)
			defer stop()
			next[i] = func() (err error) {
				var more bool
				if heads[i], err, more = pull(); !more {
					heads[i] = nil
				}
				return err
			}
			if err := next[i](); err != nil {
				yield(row{}, err)
				return
			}
		}
		found := row{values: make([]*mvccpb.KeyValue, len(states))}
		for {
			found.key = nil
			for _, kv := range heads {
				if kv != nil && (found.key == nil || bytes.Compare(kv.Key, found.key) < 0) {
					found.key = kv.Key
				}
			}
			if found.key == nil {
				return
			}
			for i, kv := range heads {
				found.values[i] = nil
				if kv == nil || !bytes.Equal(kv.Key, found.key) {
					continue
				}
				found.values[i] = kv
				if err := next[i](); err != nil {
					yield(row{}, err)
					return
				}
			}
			if !yield(found, nil) {
				return
			}
		}
	}
}

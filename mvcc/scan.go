package mvcc

import (
	"context"

	"github.com/cockroachdb/pebble/v2"
)

// checkEvery is the number of rows between a scan's checks for cancellation.
const checkEvery = 256

// scanOptions returns the iterator options for a scan of [lower, upper).
func scanOptions(lower, upper []byte) *pebble.IterOptions {
	return &pebble.IterOptions{KeyTypes: pebble.IterKeyTypePointsOnly, LowerBound: lower, UpperBound: upper}
}

// rows returns a new iterator over the snapshot's data. The bounds in opts must be encoded row
// keys.
func (sn *Snapshot) rows(opts *pebble.IterOptions) (*pebble.Iterator, error) {
	if sn.err != nil {
		return nil, sn.err
	}
	it, err := sn.it.Clone(pebble.CloneOptions{IterOptions: opts})
	return it, diskError("open iterator", err)
}

// scanRows calls fn on every row of [lower, upper).
func (sn *Snapshot) scanRows(lower, upper []byte, fn func(*pebble.Iterator) error) error {
	it, err := sn.rows(scanOptions(lower, upper))
	if err != nil {
		return err
	}
	for valid := it.First(); valid && err == nil; valid = it.Next() {
		err = fn(it)
	}
	if err == nil {
		err = diskError("scan", it.Error())
	}
	// Iteration errors are checked with it.Error, so Close's result can be ignored.
	_ = it.Close()
	return err
}

// proceed returns an error if ctx is done or the store is closing.
func (sn *Snapshot) proceed(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return sn.store.isOpen()
}

// prefixEnd returns the first key after all keys with the prefix p. The first byte of p must not be
// 0xff.
func prefixEnd(p []byte) []byte {
	end := append([]byte(nil), p...)
	for i := len(end) - 1; i >= 0; i-- {
		if end[i]++; end[i] != 0 {
			return end[:i+1]
		}
	}
	return end
}

package mvcc

import "github.com/cockroachdb/pebble/v2"

// valueLoader writes the rows with large values to the new database while ReadSnapshot restores a
// store. Pebble cannot ingest blob files, and large values inside a table would be read by every
// scan. These rows therefore go through memtable flushes, which move the values into blob files.
// One batch is filled while the previous one is flushed.
type valueLoader struct {
	g     *generation
	stop  <-chan struct{}
	batch *pebble.Batch
	// flushed is closed when the previous batch is durable. It is nil if there is none.
	flushed <-chan struct{}
}

// loadBatchBytes is the size of one of valueLoader's batches, and therefore about the size of each
// resulting blob file. A member may restore many replicas at a time, and each restore holds two
// batches in memory.
const loadBatchBytes = largeValueMemtableBytes

func (l *valueLoader) add(key, value []byte) error {
	if l.batch != nil && l.batch.Len()+len(key)+len(value) > loadBatchBytes {
		if err := l.flush(); err != nil {
			return err
		}
	}
	if l.batch == nil {
		size := 0
		if l.flushed != nil {
			size = loadBatchBytes + blockBytes // A stream that has filled one batch probably has more.
		}
		l.batch = l.g.db.NewBatchWithSize(size)
	}
	return l.batch.Set(key, value, nil)
}

// flush starts to flush the current batch, once the previous one is durable.
func (l *valueLoader) flush() (err error) {
	if err := l.wait(); err != nil {
		return err
	}
	defer l.close()
	if err := l.g.db.Apply(l.batch, pebble.NoSync); err != nil {
		return diskError("write large values", err)
	}
	l.flushed, err = l.g.db.AsyncFlush()
	return diskError("flush large values", err)
}

func (l *valueLoader) wait() error {
	if l.flushed == nil {
		return nil
	}
	s := l.g.store
	select {
	case <-l.flushed:
		return nil
	case <-s.failing:
		return s.failure()
	case <-s.closing:
		return ErrClosed
	case <-l.stop:
		return ErrStopped
	}
}

// finish makes all rows durable.
func (l *valueLoader) finish() error {
	if l.batch != nil {
		if err := l.flush(); err != nil {
			return err
		}
	}
	return l.wait()
}

// close drops the current batch.
func (l *valueLoader) close() {
	if l.batch != nil {
		_ = l.batch.Close() // Close only releases memory, so its error can be ignored.
		l.batch = nil
	}
}

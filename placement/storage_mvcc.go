package placement

import (
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/placement/clusterstate"
)

// storeStorage implements clusterstate.Storage with the local records of an mvcc.Store. The store
// provides atomic batches, an applied index and flushing.
type storeStorage struct{ store *mvcc.Store }

// NewStorage returns a Storage that keeps its records in store. Closing the Storage closes store.
func NewStorage(store *mvcc.Store) clusterstate.Storage { return storeStorage{store} }

func (s storeStorage) AppliedIndex() uint64 { return s.store.AppliedIndex() }

func (s storeStorage) Scan(fn func(name, value []byte) error) error {
	return s.store.ScanLocal([]byte(clusterstate.RecordPrefix), fn)
}

func (s storeStorage) Write(applied uint64, changes []clusterstate.Record) error {
	b := s.store.NewBatch()
	defer b.Close()
	for _, c := range changes {
		if c.Value == nil {
			b.DeleteLocal(c.Name)
		} else {
			b.SetLocal(c.Name, c.Value)
		}
	}
	b.SetAppliedIndex(applied)
	return b.Commit()
}

func (s storeStorage) Sync() error { return s.store.Flush() }

func (s storeStorage) Close() error { return s.store.Close() }

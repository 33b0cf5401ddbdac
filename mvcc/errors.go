package mvcc

import (
	"errors"
	"fmt"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
)

var (
	// ErrCompacted means that the requested revision is below the compaction revision. Such errors
	// have the type *CompactedError.
	ErrCompacted = errors.New("mvcc: required revision has been compacted")
	// ErrFutureRevision means that the requested revision has not been reached. The store never
	// returns it, because the revisions above its last one may belong to other shards. It is for
	// callers that know the cluster's current revision.
	ErrFutureRevision = errors.New("mvcc: required revision is a future revision")
	// ErrClosed means that the store was closed before or during the call.
	ErrClosed = errors.New("mvcc: store is closed")
	// ErrCorrupt means that data on disk or in a snapshot stream is unreadable or differs from what
	// was written. See Store.Damage.
	ErrCorrupt = errors.New("mvcc: corrupt data")
	// ErrStopped means that the caller's stop channel ended the operation.
	ErrStopped = errors.New("mvcc: stopped")
)

// CompactedError is an ErrCompacted that names the compaction revision.
type CompactedError struct {
	// CompactRevision is the lowest revision that can still be read.
	CompactRevision int64
}

// Error implements error.
func (e *CompactedError) Error() string {
	return fmt.Sprintf("%v (compacted up to %d)", ErrCompacted, e.CompactRevision)
}

// Is makes errors.Is(err, ErrCompacted) hold.
func (e *CompactedError) Is(target error) bool { return target == ErrCompacted }

// diskError wraps a storage error with a description of the failed operation. If the error
// indicates corruption, the result also matches ErrCorrupt.
func diskError(doing string, err error) error {
	if err == nil {
		return nil
	}
	if info := pebble.ExtractDataCorruptionInfo(err); info != nil {
		return fmt.Errorf("mvcc: %s: %w: %s: %w", doing, ErrCorrupt, info.Path, info.Details)
	}
	if (pebble.IsCorruptionError(err) || errors.Is(err, syscall.EIO)) && !errors.Is(err, ErrCorrupt) {
		return fmt.Errorf("mvcc: %s: %w: %w", doing, ErrCorrupt, err)
	}
	return fmt.Errorf("mvcc: %s: %w", doing, err)
}

func corruptf(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrCorrupt, fmt.Sprintf(format, args...))
}

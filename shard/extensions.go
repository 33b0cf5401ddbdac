package shard

import (
	"github.com/kvd-io/kvd/internal/disk/transfer"
	"github.com/kvd-io/kvd/internal/store/extension"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/shard/eval"
)

// Callers find these optional interfaces with type assertions; see package extension.
var (
	_ multiraft.Flusher          = (*Replica)(nil)
	_ multiraft.BackgroundSyncer = (*Replica)(nil)
	_ transfer.Copyable          = (*Replica)(nil)
	_ extension.LeaseShard       = (*leaseRecords)(nil)

	// Every reader that evaluates writes needs eval.Attacher. Chains have no bulk deletes.
	_ eval.Attacher    = (*latchedReader)(nil)
	_ eval.Attacher    = (*chainReader)(nil)
	_ eval.BulkDeleter = (*latchedReader)(nil)
)

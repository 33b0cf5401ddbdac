package shard

import (
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// Deprecated: Use the names on the right.
type (
	Grant      = ownership.Grant
	MergeState = shardstate.MergeState
	Rejection  = shardstate.Rejection
	Sequencer  = ownership.Sequencer
	Survey     = shardstate.Survey
)

// Deprecated: Use the names on the right.
const (
	Accepted              = shardstate.Accepted
	AlreadyInitialized    = shardstate.AlreadyInitialized
	AuthExempt            = ownership.AuthExempt
	BadMerge              = shardstate.BadMerge
	BadSplit              = shardstate.BadSplit
	Frozen                = shardstate.Frozen
	MergeOver             = shardstate.MergeOver
	MergePending          = shardstate.MergePending
	NoSuchMerge           = shardstate.NoSuchMerge
	NoSuchSplit           = shardstate.NoSuchSplit
	NotInitialized        = shardstate.NotInitialized
	NotServing            = shardstate.NotServing
	OutOfSequence         = shardstate.OutOfSequence
	OutsideSpan           = shardstate.OutsideSpan
	Released              = shardstate.Released
	RevisionNotIncreasing = shardstate.RevisionNotIncreasing
	SplitPending          = shardstate.SplitPending
	Surrendered           = shardstate.Surrendered
	Unsettled             = shardstate.Unsettled
	WrongEpoch            = shardstate.WrongEpoch
)

// Deprecated: Use the names on the right.
var (
	ErrOldAuth = ownership.ErrOldAuth
)

// Deprecated: Use [shardstate.EndedPut].
func EndedPut(p *mvcc.Put) *kvdpb.EndedPut { return shardstate.EndedPut(p) }

// Deprecated: Use [shardstate.RestoredLease].
func RestoredLease(l *kvdpb.LeaseRecord) (name []byte, record []byte, err error) {
	return shardstate.RestoredLease(l)
}

// Deprecated: Use [shardstate.RestoredRecords].
func RestoredRecords(d *kvdpb.Descriptor, revision int64) (map[string][]byte, error) {
	return shardstate.RestoredRecords(d, revision)
}

// Deprecated: Use [shardstate.SurveyStore].
func SurveyStore(store *mvcc.Store) (*Survey, error) { return shardstate.SurveyStore(store) }

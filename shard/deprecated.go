package shard

import (
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// Deprecated: Use the aliased names instead.
type (
	Grant      = ownership.Grant
	MergeState = shardstate.MergeState
	Rejection  = shardstate.Rejection
	Sequencer  = ownership.Sequencer
	Survey     = shardstate.Survey
)

// Deprecated: Use the aliased names instead.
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

// Deprecated: Use the aliased names instead.
var (
	EndedPut        = shardstate.EndedPut
	ErrOldAuth      = ownership.ErrOldAuth
	RestoredLease   = shardstate.RestoredLease
	RestoredRecords = shardstate.RestoredRecords
	SurveyStore     = shardstate.SurveyStore
)

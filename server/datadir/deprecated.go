package datadir

import (
	"github.com/kvd-io/kvd/backup/datadir"
)

// Deprecated: Use the names in package backup/datadir.
type (
	Dir   = datadir.Dir
	ID    = datadir.ID
	Peer  = datadir.Peer
	Stamp = datadir.Stamp
)

// Deprecated: Use the names in package backup/datadir.
const (
	BallastName = datadir.BallastName
	Format      = datadir.Format
)

// Deprecated: Use the names in package backup/datadir.
var (
	BeginRestore   = datadir.BeginRestore
	NewIncarnation = datadir.NewIncarnation
	Open           = datadir.Open
	Owns           = datadir.Owns
)

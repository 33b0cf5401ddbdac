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

// Deprecated: Use [datadir.BeginRestore].
func BeginRestore(path string) (*Dir, error) { return datadir.BeginRestore(path) }

// Deprecated: Use [datadir.NewIncarnation].
func NewIncarnation() (uint64, error) { return datadir.NewIncarnation() }

// Deprecated: Use [datadir.Open].
func Open(path string) (*Dir, error) { return datadir.Open(path) }

// Deprecated: Use [datadir.Owns].
func Owns(name string) bool { return datadir.Owns(name) }

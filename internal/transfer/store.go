package transfer

import (
	"context"
	"errors"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Store is a replica's state that can be copied as files. A copy is named by its applied index.
//
// The argument keep is the index of the newest copy that Raft may still install. Complete copies up
// to that index stay on disk until the store has reached their index.
type Store interface {
	// Checkpoint begins to capture the current state, without waiting for a flush. No write may run
	// concurrently. It returns nil if the state must be sent as a stream instead.
	Checkpoint() *Checkpoint
	// Stage prepares to receive a copy. It returns nil if Install needs no further files. Only one
	// Staging may be in use at a time.
	Stage(index, keep uint64) (*Staging, error)
	// Install durably replaces the state with a committed copy. It uses only local files, and can
	// be repeated after a crash.
	Install(index uint64) error
	// Discard deletes the files of the copies that will not be installed. No Staging may be in use.
	Discard(keep uint64) error
}

// ErrOvertaken means that a store's files contain later writes than a checkpoint may have.
var ErrOvertaken = errors.New("later writes were flushed before the checkpoint was complete")

// Checkpoint is a directory with a store's state at one index. Its files never change.
type Checkpoint struct {
	FS    vfs.FS
	Dir   string
	Index uint64
	// Complete waits until the state is on disk, and then creates the directory and sets Names. It
	// may be called once. Writes may continue, but can then make it fail with ErrOvertaken.
	Complete func(context.Context) error
	// Names lists the files to send.
	Names []string
	// Verify checks a file, and marks the store as corrupt if the file is.
	Verify func(name string) error
	// Shrink asks the store to drop unused data from its files, so that a later copy is smaller.
	Shrink func()
	// Close deletes the directory.
	Close func()
}

// Staging is the directory that receives a copy. It may hold files from earlier attempts.
type Staging struct {
	FS  vfs.FS
	Dir string
	// Scope is equal for the stores that may share files.
	Scope string
	// Replaces is the size of the state that the copy replaces, in bytes.
	Replaces int64
	// Accepts reports whether a store can have a file of that name.
	Accepts func(name string) bool
	// Elsewhere returns the local directories from which a file may be linked, if they have it.
	Elsewhere func(*kvdpb.CopyFile) []string
	// Verify checks the checksums within a file. The path ends with the file's name.
	Verify func(path string) error
	// Commit makes the complete copy durable and available to Store.Install.
	Commit func() error
}

// Copyable extends a multiraft.StateMachine that can be copied as files. Its Raft snapshots then
// hold only a reference. Stage may return multiraft.ErrFailed, and Install may return what
// RecoverFromSnapshot may.
//
// Without it, Raft snapshots hold the whole state, as those of the placement group do.
type Copyable interface{ Copies() Store }

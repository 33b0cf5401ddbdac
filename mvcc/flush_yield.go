package mvcc

import (
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Sharing the disk with requests
//
// A small write's sync waits for everything that the disk has already been given. So while requests
// need the disk urgently (EngineOptions.Contended), flushes and compactions pass their files to the
// disk in small steps, and sleep in between.
//
// Sleeping must never delay the store's own writes. A flush therefore runs at full speed if a
// caller is waiting for it, or if further memtables are filling up. Compactions follow the rules in
// compaction_yield.go.

const (
	// writeStepBytes is how much of a file is written between two sleeps.
	writeStepBytes = 256 << 10
	// flushSleep is how long a yielding flush sleeps before each step.
	flushSleep = 12 * time.Millisecond
)

// flushYield decides whether a database's running flush sleeps.
type flushYield struct {
	// backlog is set if the flush has so much input that writes could soon stall.
	backlog atomic.Bool
	// waiters counts the callers that are waiting for a flush.
	waiters atomic.Int64
}

// begin is called at the start of each flush. A single large batch makes two inputs: itself and the
// memtable before it.
func (y *flushYield) begin(i pebble.FlushInfo, memtableLimit int64) {
	y.backlog.Store(i.Input > 2 || int64(i.InputBytes) > 2*memtableLimit)
}

// hurry makes flushes run at full speed until the returned function is called. Call it around
// anything that waits for a flush, including Pebble's ingestions and manual compactions.
func (y *flushYield) hurry() (done func()) {
	y.waiters.Add(1)
	return func() { y.waiters.Add(-1) }
}

// yieldFlush sleeps before a step of a flush, unless that could delay the store's users.
func (g *generation) yieldFlush() {
	y := &g.flushYield
	if !y.backlog.Load() && y.waiters.Load() == 0 && g.unflushed.Load() < g.memtableSize.limit()/2 && g.store.isOpen() == nil {
		time.Sleep(flushSleep)
	}
}

// yieldingFS makes the flushes and compactions of a database write their files in steps.
type yieldingFS struct {
	vfs.FS
	g *generation
}

// Create implements vfs.FS.
func (f yieldingFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.Create(name, category)
	slots := f.g.slots
	if err != nil || slots.contended == nil {
		return file, err
	}
	switch category {
	case "pebble-memtable-flush":
		return &yieldingFile{File: file, contended: slots.contended, yield: f.g.yieldFlush}, nil
	case "pebble-compaction":
		return &yieldingFile{File: file, contended: slots.contended, yield: slots.yield}, nil
	}
	return file, nil
}

// yieldingFile is a file that is written sequentially, in steps while contended returns true.
type yieldingFile struct {
	vfs.File
	contended func() bool
	yield     func()
	size      int64
}

// Write implements io.Writer.
func (f *yieldingFile) Write(p []byte) (written int, err error) {
	for {
		step := int(writeStepBytes - f.size%writeStepBytes)
		if len(p)-written < step || !f.contended() {
			n, err := f.File.Write(p[written:])
			f.size += int64(n)
			return written + n, err
		}
		f.yield()
		n, err := f.File.Write(p[written : written+step])
		written, f.size = written+n, f.size+int64(n)
		if err == nil {
			_, err = f.SyncTo(f.size) // starts the disk write
		}
		if err != nil {
			return written, err
		}
	}
}

package pebbleutil

import (
	"reflect"
	"sync/atomic"
	"unsafe"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/wal"
)

var (
	spareOffset     = offsetOf("atomic.Pointer[github.com/cockroachdb/pebble/v2.memTable]", "memTableRecycle")
	logWriterOffset = offsetOf("wal.Writer", "mu", "log", "writer")
)

// offsetOf returns the position of a nested field in a pebble.DB, or 0 if there is no such field
// of the named type.
func offsetOf(typeName string, path ...string) (offset uintptr) {
	t := reflect.TypeFor[pebble.DB]()
	for _, name := range path {
		if t.Kind() != reflect.Struct {
			return 0
		}
		f, ok := t.FieldByName(name)
		if !ok || len(f.Index) != 1 {
			return 0
		}
		t, offset = f.Type, offset+f.Offset
	}
	if t.String() != typeName {
		return 0
	}
	return offset
}

//go:linkname freeMemtable github.com/cockroachdb/pebble/v2.(*DB).freeMemTable
func freeMemtable(db *pebble.DB, memtable unsafe.Pointer)

// FreeSpareMemtable frees the last flushed memtable, which Pebble keeps for reuse. All pages of
// that spare memtable are resident, whereas a new memtable takes memory only as it fills. The call
// is cheap if there is no spare. The database must stay open during the call.
//
// If [InHeap] is set, this only returns the memtable's share of the block cache. The memory remains
// reachable through Pebble's queue of memtables until the next memtable is created.
func FreeSpareMemtable(db *pebble.DB) {
	if spareOffset == 0 {
		return
	}
	if spare := atomic.SwapPointer(field[unsafe.Pointer](db, spareOffset), nil); spare != nil {
		freeMemtable(db, spare)
	}
}

// CloseLogWriter closes the writer of the write-ahead log, which has 100 KiB of buffers and a
// goroutine. The database must have been opened with DisableWAL, so that only DB.Close uses the
// writer.
func CloseLogWriter(db *pebble.DB) error {
	if logWriterOffset == 0 {
		return nil
	}
	writer := field[wal.Writer](db, logWriterOffset)
	if *writer == nil {
		return nil
	}
	_, err := (*writer).Close()
	*writer = nil
	return err
}

// field returns a pointer to the private field of db at the given offset.
func field[T any](db *pebble.DB, offset uintptr) *T {
	return (*T)(unsafe.Add(unsafe.Pointer(db), offset))
}

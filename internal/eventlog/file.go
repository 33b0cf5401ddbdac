package eventlog

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"os"
	"sync"

	"go.uber.org/zap"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxLineBytes is the size of an event whose texts consist only of escaped characters.
const maxLineBytes = 10 << 10

// file stores one event per line as JSON, so that it can be read while the cluster is down. New
// events are appended. When the file reaches maxLines, it is rewritten from memory.
type file struct {
	path     string
	sync     bool
	maxLines int
	all      func() []*kvdpb.ClusterEvent
	log      *zap.Logger

	lines int
	// corrupt means that the file may lack events or end in a partial line.
	corrupt bool
}

func (f *file) load() (events []*kvdpb.ClusterEvent) {
	var content []byte
	in, err := os.Open(f.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err == nil {
		defer in.Close()
		content, err = io.ReadAll(io.LimitReader(in, int64(f.maxLines)*maxLineBytes))
	}
	for line := range bytes.Lines(content) {
		if f.lines++; f.lines > f.maxLines {
			break
		}
		e := &kvdpb.ClusterEvent{}
		if invalid := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(line, e); invalid != nil {
			err = invalid
		} else if e.UnixMicros > 0 {
			events = append(events, e)
		}
		f.corrupt = !bytes.HasSuffix(line, []byte("\n"))
	}
	if err != nil {
		f.corrupt = true
		f.log.Warn("could not read all saved events", zap.String("path", f.path), zap.Error(err))
	}
	return events
}

// unsyncedSaves lets only one of a process's many logs without syncs write at a time, so that a
// stalled disk does not block a thread for each of them.
var unsyncedSaves sync.Mutex

func (f *file) save(events []*kvdpb.ClusterEvent) {
	if !f.sync {
		unsyncedSaves.Lock()
		defer unsyncedSaves.Unlock()
	}
	write := f.append
	if f.lines += len(events); f.corrupt || f.lines >= f.maxLines {
		events = f.all()
		f.lines, write = len(events), func(content []byte) error { return diskutil.WriteAtomically(f.path, content) }
	}
	content, err := encode(events)
	if err == nil {
		err = write(content)
	}
	if err != nil && !f.corrupt {
		f.log.Warn("could not save events; retrying with the next event", zap.String("path", f.path), zap.Error(err))
	}
	f.corrupt = err != nil
}

func encode(events []*kvdpb.ClusterEvent) (content []byte, err error) {
	for _, e := range events {
		if content, err = (protojson.MarshalOptions{UseProtoNames: true}).MarshalAppend(content, e); err != nil {
			return nil, err
		}
		content = append(content, '\n')
	}
	return content, nil
}

func (f *file) append(content []byte) error {
	out, err := os.OpenFile(f.path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	if _, err = out.Write(content); err == nil && f.sync {
		err = out.Sync()
	}
	return errors.Join(err, out.Close())
}

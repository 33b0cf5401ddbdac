package usage

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/internal/logging"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// slowWriteEvery is how often the slowest requests are saved.
	slowWriteEvery = time.Minute
	// maxSlowFile limits how many bytes of the file are read. It is twice the size of a full list
	// of slow requests with the longest keys.
	maxSlowFile = 1 << 20
)

// slowFile saves the recent slow requests across restarts. It holds a kvdpb.ActivityResponse, whose
// times are relative to when the file was written.
type slowFile struct {
	path string
	list *logging.SlowestList[*kvdpb.SlowRequest]
	// onError is called when a read or write fails, but only once for a series of consecutive
	// failures.
	onError func(error)
	failing bool
	// newest is the time at which the most recent saved request finished.
	newest time.Time
}

// run loads the file, and updates it until ctx is canceled. A missing or corrupt file is not an
// error.
func (f *slowFile) run(ctx context.Context) {
	f.report(f.read(time.Now()))
	tick := time.NewTicker(slowWriteEvery)
	defer tick.Stop()
	for ctx.Err() == nil {
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
		f.report(f.write(time.Now()))
	}
}

func (f *slowFile) report(err error) {
	if err != nil && !f.failing {
		f.onError(err)
	}
	f.failing = err != nil
}

func (f *slowFile) read(now time.Time) error {
	file, err := os.Open(f.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return err
	}
	content, err := io.ReadAll(io.LimitReader(file, maxSlowFile))
	if err != nil {
		return err
	}
	past := &kvdpb.ActivityResponse{}
	if proto.Unmarshal(content, past) != nil {
		return nil
	}
	for _, r := range past.Slowest {
		at := info.ModTime().Add(-seconds(r.SecondsAgo))
		// Skip requests that are too old, or that are in the future because the system clock was
		// set back.
		if age := now.Sub(at); age < 0 || age > slowSpan {
			continue
		}
		f.list.Add(logging.SlowestEntry[*kvdpb.SlowRequest]{At: at, Took: seconds(r.Seconds), What: r})
	}
	return nil
}

func seconds(n float64) time.Duration { return time.Duration(n * float64(time.Second)) }

// write rewrites the file if there are new requests.
func (f *slowFile) write(now time.Time) error {
	all, newest := &kvdpb.ActivityResponse{}, f.newest
	for _, e := range f.list.Entries(now) {
		one := proto.CloneOf(e.What)
		one.SecondsAgo = now.Sub(e.At).Seconds()
		all.Slowest = append(all.Slowest, one)
		if e.At.After(newest) {
			newest = e.At
		}
	}
	if !newest.After(f.newest) {
		return nil
	}
	content, err := proto.Marshal(all)
	if err == nil {
		err = diskutil.WriteAtomically(f.path, content)
	}
	if err == nil {
		f.newest = newest
	}
	return err
}

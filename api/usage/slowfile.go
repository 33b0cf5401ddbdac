package usage

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/durable"
	"github.com/kvd-io/kvd/internal/slowest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// slowWriteEvery is how often the slowest requests are written down.
	slowWriteEvery = time.Minute
	// maxSlowFile bounds the file. Full of requests with the longest keys it has half of that.
	maxSlowFile = 1 << 20
)

// slowFile keeps the slowest requests of late over a restart. It holds a kvdpb.ActivityResponse,
// whose times count back from the moment at which the file was written.
type slowFile struct {
	path string
	list *slowest.List[*kvdpb.SlowRequest]
	// complain is told of the first failure of a row.
	complain func(error)
	failing  bool
	// newest is when the newest request ended that was written.
	newest time.Time
}

// run takes in what the file has, and keeps it up to date until ctx ends. A file that is missing or
// damaged is no error.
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
		f.complain(err)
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
		// The clock may have been set back.
		if age := now.Sub(at); age < 0 || age > slowSpan {
			continue
		}
		f.list.Add(slowest.Entry[*kvdpb.SlowRequest]{At: at, Took: seconds(r.Seconds), What: r})
	}
	return nil
}

func seconds(n float64) time.Duration { return time.Duration(n * float64(time.Second)) }

// write writes the file anew if there is something new.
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
		err = durable.WriteFile(f.path, content)
	}
	if err == nil {
		f.newest = newest
	}
	return err
}

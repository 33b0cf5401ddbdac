package archive

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/feature/archive/store"
)

// A member stores the heartbeats of its idle tenants in one shared file.
//
// A heartbeat is an empty log file that proves that a cluster did not change until a certain time.
// A bucket bills each request, so one file per tenant and minute would make idle tenants expensive.
// The shared file is in the host cluster's backup:
//
//	kvd-tenants/.idle/ID-DAY-RUN.json
//
// ID is the backup ID, DAY the date of the last update, and RUN a random number that identifies the
// member's process. The content is a JSON object that maps the path of each heartbeat, relative to
// the host cluster's target, to its content. That content is an ordinary log file, encrypted like
// the others.
//
// Invariants:
//
//   - A shared file holds no change. If it is lost, corrupt or unknown to a reader, a tenant's
//     backup only appears to end at its last own file.
//   - A heartbeat stays in the file until its writer replaces it or the retention period ends.
//   - Shared heartbeats extend the restorable periods, but never decide whether timelines ran at
//     the same time. A timeline records the end of its parent from the tenant's own files.

const (
	// maxFileBytes limits the size of a shared file that ReadSharedHeartbeats accepts. A heartbeat
	// has less than 1 KiB for each encryption key.
	maxFileBytes = 64 << 20
	// concurrentReads is how many shared files are read at a time.
	concurrentReads = 8
)

// SharedHeartbeats holds shared heartbeats, by the directory of their tenant and their path within
// it.
type SharedHeartbeats map[string]map[string][]byte

// ReadSharedHeartbeats returns the shared heartbeats in the host cluster's backup with the given
// ID. It skips files that it cannot read, and fails only if the storage is unavailable.
func ReadSharedHeartbeats(ctx context.Context, host store.Store, id uint64) (SharedHeartbeats, error) {
	var mu sync.Mutex
	var reading errgroup.Group
	reading.SetLimit(concurrentReads)
	shared := SharedHeartbeats{}
	err := host.List(ctx, fmt.Sprintf("%s%016x-", directory, id), func(f store.File) error {
		reading.Go(func() error {
			contents, err := readFile(ctx, host, f.Name)
			mu.Lock()
			defer mu.Unlock()
			shared.add(contents)
			return onlyOutage(err)
		})
		return nil
	})
	if err := cmp.Or(reading.Wait(), onlyOutage(err)); err != nil {
		return nil, fmt.Errorf("read the heartbeats of idle tenants: %w", err)
	}
	return shared, ctx.Err()
}

// add adds the content of one shared file. Its paths have the form kvd-tenants/TENANT/PATH.
func (s SharedHeartbeats) add(contents map[string][]byte) {
	for name, content := range contents {
		parts := strings.SplitN(name, "/", 3)
		if len(parts) < 3 {
			continue
		}
		dir, path := parts[0]+"/"+parts[1], parts[2]
		if s[dir] == nil {
			s[dir] = map[string][]byte{}
		}
		s[dir][path] = content
	}
}

// onlyOutage returns err if it means that the storage is unavailable, and otherwise nil.
func onlyOutage(err error) error {
	if store.IsOutage(err) {
		return err
	}
	return nil
}

func readFile(ctx context.Context, host store.Store, name string) (contents map[string][]byte, err error) {
	r, err := host.Get(ctx, name)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	if err := json.NewDecoder(io.LimitReader(r, maxFileBytes)).Decode(&contents); err != nil {
		return nil, err
	}
	return contents, nil
}

// Extend adds to each of a tenant's timelines the newest shared heartbeat that follows its last
// file. dir is the tenant's directory. Extend returns a store whose Get also finds these
// heartbeats; prefix is the path of the tenant's directory within files.
func (s SharedHeartbeats) Extend(ctx context.Context, dir string, lines []*Catalog, files store.Store, prefix string) store.Store {
	if len(s[dir]) == 0 {
		return files
	}
	var heartbeats []store.File
	for name, content := range s[dir] {
		heartbeats = append(heartbeats, store.File{Name: name, Size: int64(len(content))})
	}
	for _, shared := range TimelinesIn(heartbeats) {
		for _, c := range lines {
			if c.Timeline == shared.Timeline {
				appendNewest(c, shared.Logs)
			}
		}
	}
	return overlay{files, prefix, s[dir]}
}

// appendNewest adds to c the newest of the heartbeats that follow its last file, if there is one.
func appendNewest(c *Catalog, heartbeats []Log) {
	for _, l := range slices.Backward(heartbeats) {
		if l.Empty() && l.To == c.Last() && l.Time.After(c.Latest()) {
			c.Logs = c.With([]Log{l}, nil).Logs
			return
		}
	}
}

// overlay is a store.Store whose Get also finds one tenant's shared heartbeats.
type overlay struct {
	store.Store
	prefix   string
	contents map[string][]byte
}

// Get implements store.Store.
func (o overlay) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	if content, ok := o.contents[strings.TrimPrefix(name, o.prefix)]; ok {
		return io.NopCloser(bytes.NewReader(content)), nil
	}
	return o.Store.Get(ctx, name)
}

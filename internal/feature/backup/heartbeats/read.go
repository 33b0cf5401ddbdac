package heartbeats

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"

	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/backup/archive/store"
)

const (
	// maxFileBytes limits the size of a shared file that Read accepts. A heartbeat has less than
	// 1 KiB for each encryption key.
	maxFileBytes = 64 << 20
	// concurrentReads is how many shared files are read at a time.
	concurrentReads = 8
)

// Shared holds shared heartbeats, by the directory of their tenant and their path within it.
type Shared map[string]map[string][]byte

// Read returns the shared heartbeats in the host cluster's backup with the given ID. It skips files
// that it cannot read, and fails only if the storage is unavailable.
func Read(ctx context.Context, host store.Store, id uint64) (Shared, error) {
	var mu sync.Mutex
	var reading errgroup.Group
	reading.SetLimit(concurrentReads)
	shared := Shared{}
	err := host.List(ctx, fmt.Sprintf("%s%016x-", directory, id), func(f store.File) error {
		reading.Go(func() error {
			contents, err := readFile(ctx, host, f.Name)
			mu.Lock()
			defer mu.Unlock()
			for name, content := range contents {
				if parts := strings.SplitN(name, "/", 3); len(parts) == 3 {
					dir := parts[0] + "/" + parts[1]
					if shared[dir] == nil {
						shared[dir] = map[string][]byte{}
					}
					shared[dir][parts[2]] = content
				}
			}
			return outage(err)
		})
		return nil
	})
	if failure := reading.Wait(); failure != nil {
		err = failure
	}
	if err = outage(err); err != nil {
		return nil, fmt.Errorf("read the heartbeats of idle tenants: %w", err)
	}
	return shared, ctx.Err()
}

func outage(err error) error {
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
func (s Shared) Extend(ctx context.Context, dir string, lines []*archive.Catalog, files store.Store, prefix string) store.Store {
	if len(s[dir]) == 0 {
		return files
	}
	extended := overlay{files, prefix, s[dir]}
	found, _ := archive.Lines(ctx, listed{overlay: extended}) // listing a map cannot fail
	for _, c := range lines {
		i := slices.IndexFunc(found, func(other *archive.Catalog) bool { return other.Line == c.Line })
		if i < 0 {
			continue
		}
		for _, l := range slices.Backward(found[i].Logs) {
			if l.Empty() && l.To == c.Last() && l.Time.After(c.Latest()) {
				c.Logs = c.With([]archive.Log{l}, nil).Logs
				break
			}
		}
	}
	return extended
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

// listed is a store.Store whose List returns only the shared heartbeats.
type listed struct{ overlay }

// List implements store.Store.
func (l listed) List(_ context.Context, _ string, fn func(store.File) error) error {
	for name, content := range l.contents {
		if err := fn(store.File{Name: name, Size: int64(len(content))}); err != nil {
			return err
		}
	}
	return nil
}

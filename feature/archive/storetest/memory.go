package storetest

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"github.com/kvd-io/kvd/feature/archive/store"
)

// Memory is an in-memory store.Store. The zero value is an empty store.
type Memory struct {
	mu struct {
		sync.Mutex
		files map[string][]byte
		away  error
	}
}

// Fail simulates an outage: later calls of Put, Get, List and Remove return err. Pass nil to end
// the outage.
func (m *Memory) Fail(err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.away = err
}

// Put implements store.Store.
func (m *Memory) Put(ctx context.Context, name string, content io.Reader, size int64) error {
	b, err := io.ReadAll(content)
	if err == nil && size >= 0 && int64(len(b)) != size {
		err = fmt.Errorf("%s has %d bytes, not %d", name, len(b), size)
	}
	if err == nil {
		err = ctx.Err()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.away != nil {
		return m.mu.away
	}
	if err != nil {
		return err
	}
	if m.mu.files == nil {
		m.mu.files = map[string][]byte{}
	}
	m.mu.files[name] = b
	return nil
}

// Get implements store.Store.
func (m *Memory) Get(_ context.Context, name string) (io.ReadCloser, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.away != nil {
		return nil, m.mu.away
	}
	b, ok := m.mu.files[name]
	if !ok {
		return nil, store.ErrMissing
	}
	return io.NopCloser(bytes.NewReader(b)), nil
}

// List implements store.Store.
func (m *Memory) List(_ context.Context, prefix string, fn func(store.File) error) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.mu.away != nil {
		return m.mu.away
	}
	for name, b := range m.mu.files {
		if strings.HasPrefix(name, prefix) {
			if err := fn(store.File{Name: name, Size: int64(len(b))}); err != nil {
				return err
			}
		}
	}
	return nil
}

// Remove implements store.Store.
func (m *Memory) Remove(_ context.Context, name string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.mu.files, name)
	return m.mu.away
}

// Clean implements store.Store.
func (m *Memory) Clean(context.Context, time.Time) error { return nil }

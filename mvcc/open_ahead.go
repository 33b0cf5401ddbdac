package mvcc

import (
	"errors"
	"fmt"
)

// earlyStore is a store that is opened in advance of the call to Open.
type earlyStore struct {
	done  chan struct{}
	store *Store
}

// OpenAhead opens the store in dir in the background. The next Open of dir returns that store. If
// no Open follows, call Forget before removing the directory.
func (e *Engine) OpenAhead(dir string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.mu.closed || e.mu.ahead[dir] != nil {
		return
	}
	a := &earlyStore{done: make(chan struct{})}
	e.mu.ahead[dir] = a
	e.opening.Add(1)
	go func() {
		defer e.opening.Done()
		defer close(a.done)
		a.store, _ = e.open(dir) // after a failure, Open tries again and reports the error
	}()
}

// keepAhead keeps an open store for the next Open of dir.
func (e *Engine) keepAhead(dir string, s *Store) error {
	if err := e.addStore(s); err != nil {
		return errors.Join(err, s.Close())
	}
	a := &earlyStore{done: make(chan struct{}), store: s}
	close(a.done)
	e.mu.Lock()
	defer e.mu.Unlock()
	e.mu.ahead[dir] = a
	return nil
}

// takeAhead returns the store that OpenAhead or Seed opened in dir, or nil if there is none. It
// waits until the store has finished opening, and removes it from e.mu.ahead.
func (e *Engine) takeAhead(dir string) *Store {
	e.mu.Lock()
	a := e.mu.ahead[dir]
	delete(e.mu.ahead, dir)
	e.mu.Unlock()
	if a == nil {
		return nil
	}
	<-a.done
	return a.store
}

// Forget closes the store in dir if OpenAhead or Seed opened it in advance and Open has not
// returned it yet.
func (e *Engine) Forget(dir string) error {
	if s := e.takeAhead(dir); s != nil {
		if err := s.Close(); err != nil {
			return fmt.Errorf("mvcc: close store %s: %w", dir, err)
		}
	}
	return nil
}

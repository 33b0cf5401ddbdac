package etcddir

import (
	"bufio"
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
)

// The child process is this executable, with childVariable set to the path of the database. It
// reads encoded requests from its standard input until that is closed.
const (
	childVariable = "_KVD_REPLAY_DATABASE"
	exitFailed    = 1
	exitStricter  = 3
	// maxChildOutput limits how much of the child's output is kept, in bytes.
	maxChildOutput = 2 << 10
)

// ErrStricter means that the replay rejected a request which an older etcd may have acknowledged.
var ErrStricter = errors.New("cannot tell whether etcd accepted a request, because its patch releases differ in their permission checks")

// Request is an encoded InternalRaftRequest and its index in the log.
type Request struct {
	Index uint64
	Data  []byte
}

// ApplyFunc applies requests to a database file until next returns io.EOF.
type ApplyFunc func(database string, next func() (*Request, error)) error

// childReady records that this executable calls RunIfChild.
var childReady atomic.Bool

// RunIfChild runs apply and exits if this process is the child of a Replay. Otherwise it returns.
// Programs call it through package applier, so that only they link etcd's storage packages.
func RunIfChild(apply ApplyFunc) {
	database := os.Getenv(childVariable)
	if database == "" {
		childReady.Store(true)
		return
	}
	decoder := gob.NewDecoder(bufio.NewReader(os.Stdin))
	err := apply(database, func() (*Request, error) {
		r := &Request{}
		return r, decoder.Decode(r)
	})
	if err == nil {
		os.Exit(0)
	}
	fmt.Fprint(os.Stderr, strings.TrimPrefix(err.Error(), ErrStricter.Error()+": "))
	if errors.Is(err, ErrStricter) {
		os.Exit(exitStricter)
	}
	os.Exit(exitFailed)
}

// CanReplay returns an error if this executable cannot act as the child process of Replay.
func CanReplay() error {
	if !childReady.Load() {
		return errors.New("a program that embeds kvd cannot convert etcd's data: run kvd --adopt-etcd on the directory once")
	}
	_, err := os.Executable()
	return err
}

// runChild applies entries to a database file in a child process.
func runChild(ctx context.Context, database string, entries []entry, progress func(Progress)) error {
	executable, err := os.Executable()
	if err != nil {
		return err
	}
	var stderr head
	child := exec.CommandContext(ctx, executable)
	child.Env, child.Stderr = append(os.Environ(), childVariable+"="+database), &stderr
	stdin, err := child.StdinPipe()
	if err == nil {
		err = child.Start()
	}
	if err != nil {
		return fmt.Errorf("start the process that replays the WAL: %w", err)
	}
	sendErr := errors.Join(send(stdin, entries, progress), stdin.Close())
	switch err := child.Wait(); {
	case ctx.Err() != nil:
		return ctx.Err()
	case child.ProcessState.ExitCode() == exitStricter:
		return fmt.Errorf("%w: %s; return all members to etcd, write a key, and convert again", ErrStricter, stderr)
	case err != nil:
		reason, _, _ := strings.Cut(string(stderr), "\n\ngoroutine ")
		return fmt.Errorf("replay the WAL: %w: %s", err, reason)
	case sendErr != nil:
		return fmt.Errorf("replay the WAL: %w", sendErr)
	}
	return nil
}

func send(to io.Writer, entries []entry, progress func(Progress)) error {
	step, encoder := Progress{Step: "replaying the WAL", Total: int64(len(entries))}, gob.NewEncoder(to)
	progress(step)
	for _, e := range entries {
		if e.request != nil {
			if err := encoder.Encode(Request{e.index, e.request}); err != nil {
				return err
			}
		}
		step.Done++
		progress(step)
	}
	return nil
}

// head keeps the first maxChildOutput bytes that are written to it.
type head []byte

// Write implements io.Writer.
func (h *head) Write(b []byte) (int, error) {
	*h = append(*h, b[:min(len(b), maxChildOutput-len(*h))]...)
	return len(b), nil
}

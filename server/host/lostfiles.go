package host

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/diskfs"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/server/joining"
	"github.com/kvd-io/kvd/shard/manager"
)

const (
	// fileCheckInterval is how often a member checks that its essential files still exist.
	fileCheckInterval = time.Second
	// rescueTimeout limits the attempt to save the Raft log from memory.
	rescueTimeout = 10 * time.Second
	identityFile  = "kvd.json"
	walExtension  = ".log"
)

// fileWatch stops the host with an error if a file that the next startup needs has been deleted or
// moved. It does not cover the stores' files: each store checks its own, because a lost store
// affects only one replica.
type fileWatch struct {
	host *Host
	log  *diskfs.Inventory
	// paths lists the files that a running member never removes. seen holds the paths that have
	// existed at some point since the process started.
	paths []string
	seen  map[string]bool
}

// newFileWatch returns a fileWatch, which detects the loss of files that the next startup needs.
// The caller must open the Raft log on the file system fileWatch.log, which tracks the log's files.
func (h *Host) newFileWatch(cfg multiraft.Config) (_ *fileWatch, err error) {
	w := &fileWatch{host: h, seen: map[string]bool{}, paths: []string{
		h.Dir.Join(), h.Dir.Join(identityFile), h.Dir.Join(joining.RaftDir, "raft.json"), h.Dir.Join(joining.RaftDir, "host"),
		h.Dir.Join(manager.Dir, "marks"),
	}}
	dirs := []string{filepath.Join(cfg.Dir, "log")}
	if cfg.WALDir != "" {
		dirs = append(dirs, filepath.Join(cfg.WALDir, "log"))
		w.paths = append(w.paths, filepath.Join(cfg.Dir, "tie"), filepath.Join(cfg.WALDir, "log", "tie"))
	}
	// Make the paths absolute. Package multiraft opens the Raft log by its absolute path, and
	// package diskfs compares paths as strings.
	for i := range dirs {
		if dirs[i], err = filepath.Abs(dirs[i]); err != nil {
			return nil, err
		}
	}
	w.log = diskfs.NewInventory(cfg.FS, dirs, walExtension, ".sst", ".cmds")
	return w, nil
}

func (w *fileWatch) run(ctx context.Context) {
	for running := true; running; running = timeutil.Sleep(ctx, fileCheckInterval) {
		if err := w.check(); err != nil {
			w.host.Fail(err)
			return
		}
	}
	// Check once more at shutdown. A log rotation job may have moved the member's files and then
	// stopped the member before the next periodic check.
	w.host.LogError("find all files at shutdown", w.check())
}

func (w *fileWatch) check() error {
	loss := w.log.Check()
	for _, path := range w.paths {
		switch _, err := os.Stat(path); {
		case err == nil:
			w.seen[path] = true
		case w.seen[path] && diskfs.IsMissing(err):
			loss[path] = "deleted or moved"
		}
	}
	if len(loss) == 0 {
		return nil
	}
	// The member can recover if only *.log files, the write-ahead log of the Raft log, are lost. A
	// closed file held no needed data, because it was only kept for reuse. The entries of an open
	// file are still in memory, and w.rescue writes them to disk.
	spare := w.log.Closed(loss)
	switch {
	case !loss.Only(walExtension) || w.rescue() != nil:
		return lossError(loss)
	case spare:
		w.log.Excuse(loss)
		w.host.Log.Warn("another program removed an old Raft log file; no data was lost, but exclude --data-dir and --wal-dir "+
			"from log cleanup and rotation", zap.Stringer("cause", loss))
		return nil
	}
	return fmt.Errorf("%s while the member was running. The *.log files are its Raft log, which it has now saved from memory: "+
		"exclude --data-dir and --wal-dir from log cleanup and rotation, then start the member again", loss)
}

func lossError(loss diskfs.LostFiles) error {
	return fmt.Errorf("%w: %s while the member was running", multiraft.ErrLogLost, loss)
}

// lostDirectory returns an error if the data directory was deleted or moved. Host.Fail reports this
// error in place of the error of the component that failed first. That component's error would
// advise replacing the member, which is wrong if the directory was only moved.
func (h *Host) lostDirectory() error {
	if _, err := os.Stat(h.Dir.Join(identityFile)); diskfs.IsMissing(err) && h.Dir.Identity() != nil {
		return lossError(diskfs.LostFiles{h.Dir.Join(identityFile): "deleted or moved"})
	}
	return nil
}

// rescue flushes the Raft log from memory to disk after its write-ahead log files (*.log) were
// deleted. A cleanup job that mistakes them for text logs tends to run on all hosts at once.
// Without this flush, no member could then restart.
func (w *fileWatch) rescue() error {
	done := make(chan error, 1)
	go func() { done <- w.host.Raft.FlushLog() }()
	select {
	case err := <-done:
		return err
	case <-time.After(rescueTimeout):
		return errors.New("the flush timed out")
	}
}

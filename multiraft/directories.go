package multiraft

import (
	"cmp"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/multiraft/inside"
	"github.com/kvd-io/kvd/multiraft/logstore"
)

// The subdirectories of Config.Dir for Dragonboat's own files and for the log store. Config.WALDir
// also has a log store subdirectory.
const (
	hostElement    = "host"
	entriesElement = "log"
)

// A separate WAL directory can be lost or swapped independently of the main directory. To detect
// that, both directories store the same random ID in a file named tieFile. The file in Config.Dir
// is written first, and its content ends in tiePending until the file in the WAL directory exists.
// Directories that kvd's first release created get their ID when they are opened.
const (
	tieFile    = "tie"
	tiePending = "?"
)

// directories returns the directories that hold a Host's data.
func (c *Config) directories() []string {
	all := []string{filepath.Join(c.Dir, hostElement), filepath.Join(c.Dir, entriesElement)}
	if c.WALDir != "" {
		all = append(all, filepath.Join(c.WALDir, entriesElement))
	}
	return all
}

// logs returns the options of the log store.
func (c *Config) logs() logstore.Options {
	opts := logstore.Options{Dir: filepath.Join(c.Dir, entriesElement), Fatal: c.OnFatal, FS: c.FS,
		MemtableBytes: c.LogMemtableBytes, OpenTables: c.OpenLogTables, Level: c.Level}
	if c.WALDir != "" {
		opts.WALDir = filepath.Join(c.WALDir, entriesElement)
	}
	return opts
}

// checkIdentityExists returns ErrLogLost if the directory has been used before, but its raft.json
// file is missing. It also fails if a directory of the log exists without that file.
func (c *Config) checkIdentityExists() error {
	path := filepath.Join(c.Dir, identityFile)
	if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if c.Used {
		return fmt.Errorf("%w: there is no %s", ErrLogLost, path)
	}
	for _, log := range c.directories() {
		if _, err := os.Stat(log); err == nil {
			return fmt.Errorf("multiraft: there is a raft log in %s but no %s", log, path)
		}
	}
	return nil
}

// checkDirectories returns ErrLogLost if a directory of an existing Raft log is missing, or if the
// WAL directory belongs to a different log.
func (c *Config) checkDirectories() error {
	for _, dir := range c.directories() {
		if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("%w: there is no %s", ErrLogLost, dir)
		}
	}
	if c.WALDir == "" {
		return nil
	}
	here, there, err := c.ties()
	if err != nil {
		return err
	}
	id, pending := strings.CutSuffix(here, tiePending)
	if id == there || pending && there == "" {
		return nil
	}
	return fmt.Errorf("%w: the write-ahead log in %s is not the one of %s", ErrLogLost, c.WALDir, c.Dir)
}

func (c *Config) ties() (here, there string, err error) {
	read := func(path string) string {
		b, rerr := os.ReadFile(path)
		if rerr != nil && !errors.Is(rerr, fs.ErrNotExist) {
			err = fmt.Errorf("multiraft: %w", rerr)
		}
		return strings.TrimSpace(string(b))
	}
	here = read(filepath.Join(c.Dir, tieFile))
	there = read(filepath.Join(c.WALDir, entriesElement, tieFile))
	return here, there, err
}

// tie writes the same random ID to the main directory and to the separate WAL directory, so that a
// mismatch can be detected later. Call it after the log has been opened.
func tie(c *Config) error {
	if c.WALDir == "" {
		return nil
	}
	here, there, err := c.ties()
	if err != nil || here != "" && here == there {
		return err
	}
	id := strings.TrimSuffix(here, tiePending)
	if id == "" {
		var b [16]byte
		if _, err := rand.Read(b[:]); err != nil {
			return fmt.Errorf("multiraft: %w", err)
		}
		id = hex.EncodeToString(b[:])
	}
	for _, file := range [...]struct{ path, text string }{
		{filepath.Join(c.Dir, tieFile), id + tiePending},
		{filepath.Join(c.WALDir, entriesElement, tieFile), id},
		{filepath.Join(c.Dir, tieFile), id},
	} {
		if err := diskutil.WriteAtomically(file.path, []byte(file.text+"\n")); err != nil {
			return err
		}
	}
	return nil
}

// LastWrite returns when the raft log of a Host with the given Dir and WALDir was last modified,
// or zero if that is unknown. Call it before the Host starts.
func LastWrite(dir, walDir string) (last time.Time) {
	entries, err := os.ReadDir(filepath.Join(cmp.Or(walDir, dir), entriesElement))
	if err != nil {
		return time.Time{}
	}
	for _, entry := range entries {
		info, err := entry.Info()
		if err != nil {
			return time.Time{}
		}
		if info.ModTime().After(last) {
			last = info.ModTime()
		}
	}
	return last
}

// DiscardWAL removes a Host's write-ahead log from its WALDir, and leaves other files there alone.
func DiscardWAL(dir string) error { return os.RemoveAll(filepath.Join(dir, entriesElement)) }

// prepareDirs creates the directories, and checks that they belong to this member.
func (h *Host) prepareDirs() error {
	if err := h.cfg.checkIdentityExists(); err != nil {
		return err
	}
	if err := os.MkdirAll(h.markers, 0o700); err != nil {
		return fmt.Errorf("multiraft: %w", err)
	}
	data := h.cfg.directories()
	var err error
	if h.identity, err = readIdentity(h.cfg.Dir, h.cfg.identity()); err != nil {
		return err
	}
	if h.identity.Complete {
		if err := h.cfg.checkDirectories(); err != nil {
			return err
		}
		if h.identity.StepWorkers != h.cfg.stepWorkers {
			h.identity.StepWorkers = h.cfg.stepWorkers
			if err := writeIdentity(h.cfg.Dir, h.identity); err != nil {
				return err
			}
		}
	}
	for _, dir := range data {
		if !h.identity.Complete {
			if err := os.RemoveAll(dir); err != nil {
				return fmt.Errorf("multiraft: %w", err)
			}
		}
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return fmt.Errorf("multiraft: %w", err)
		}
	}
	if err := inside.Nameless(data[0], h.identity.StepWorkers); err != nil {
		return fmt.Errorf("multiraft: %w", err)
	}
	return nil
}

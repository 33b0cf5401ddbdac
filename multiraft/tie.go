package multiraft

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/kvd-io/kvd/internal/durable"
	"github.com/kvd-io/kvd/multiraft/logstore"
)

// A raft log whose write-ahead log lies in a directory of its own is two directories that may get
// lost or mixed up apart. So both hold the same random text. The one in Dir is written first and
// ends in tiePending until the other one is there as well. Directories of kvd's first release have
// none, and get it when they were opened.
const (
	tieFile    = "tie"
	tiePending = "?"
)

// directories are where the data of a Host lies.
func (c *Config) directories() []string {
	all := []string{filepath.Join(c.Dir, hostElement), filepath.Join(c.Dir, entriesElement)}
	if c.WALDir != "" {
		all = append(all, filepath.Join(c.WALDir, entriesElement))
	}
	return all
}

// logs says where the log store lies.
func (c *Config) logs() logstore.Options {
	opts := logstore.Options{Dir: filepath.Join(c.Dir, entriesElement), Fatal: c.OnFatal, FS: c.FS, MemtableBytes: c.LogMemtableBytes, OpenTables: c.OpenLogTables,
		Level: c.Level}
	if c.WALDir != "" {
		opts.WALDir = filepath.Join(c.WALDir, entriesElement)
	}
	return opts
}

// refuseLost refuses a directory that was used and has no stamp any more.
func (c *Config) refuseLost() error {
	path := filepath.Join(c.Dir, stampFile)
	if _, err := os.Stat(path); c.Used && errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: there is no %s", ErrLogLost, path)
	}
	return nil
}

// refuseOthers refuses directories in use of which one is missing, or belongs to another log.
func (c *Config) refuseOthers() error {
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

// tie ties the directories of a log together that was opened.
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
		if err := durable.WriteFile(file.path, []byte(file.text+"\n")); err != nil {
			return err
		}
	}
	return nil
}

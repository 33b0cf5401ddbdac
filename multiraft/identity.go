package multiraft

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/multiraft/logstore"
)

const (
	identityFile   = "raft.json"
	identityFormat = 1
)

// identity is the content of raft.json: the settings that are fixed once a data directory has been
// used. Only StepWorkers may change. StepWorkers is stored because older releases read it from this
// file and compare it with Dragonboat's flag file.
type identity struct {
	Format       int    `json:"format"`
	MemberID     string `json:"member"`
	DeploymentID string `json:"deployment"`
	StepWorkers  uint64 `json:"step_workers"`
	LogFormat    int    `json:"log_format"`
	SeparateWAL  bool   `json:"separate_wal"`
	// Complete is set once the log store has been opened for the first time. Until then the store
	// has no data, and files left by a crash are deleted, because Dragonboat does not write its own
	// files atomically.
	Complete bool `json:"complete"`
}

func (c *Config) identity() identity {
	return identity{Format: identityFormat, MemberID: fmt.Sprintf("%016x", c.MemberID), DeploymentID: fmt.Sprintf("%016x", c.DeploymentID),
		StepWorkers: c.stepWorkers, LogFormat: logstore.Format, SeparateWAL: c.WALDir != ""}
}

// readIdentity reads the directory's raft.json, checks that its settings match the wanted settings,
// and returns the settings in effect. If raft.json does not exist, readIdentity creates it with the
// Complete field set to false.
func readIdentity(dir string, want identity) (identity, error) {
	path := filepath.Join(dir, identityFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return want, writeIdentity(dir, want)
	}
	if err != nil {
		return identity{}, fmt.Errorf("multiraft: reading the stamp: %w", err)
	}
	have, err := parseIdentity(dir, b, want)
	if err == nil && !have.Complete {
		return want, writeIdentity(dir, want)
	}
	return have, err
}

// parseIdentity decodes the content of a directory's raft.json, and checks that its settings match
// the wanted settings.
func parseIdentity(dir string, b []byte, want identity) (identity, error) {
	var have identity
	if err := json.Unmarshal(b, &have); err != nil {
		return identity{}, fmt.Errorf("multiraft: %s is damaged: %w", filepath.Join(dir, identityFile), err)
	}
	if have.Format > identityFormat {
		return identity{}, fmt.Errorf("multiraft: %s was written by a newer version (format %d, this one knows %d)",
			dir, have.Format, identityFormat)
	}
	var errs []error
	differ := func(what string, have, want any) {
		if have != want {
			errs = append(errs, fmt.Errorf("%s is %v there, %v here", what, have, want))
		}
	}
	differ("member id", have.MemberID, want.MemberID)
	differ("cluster id", have.DeploymentID, want.DeploymentID)
	differ("format of the log", have.LogFormat, want.LogFormat)
	if err := errors.Join(errs...); err != nil {
		return identity{}, fmt.Errorf("multiraft: %s belongs to another member or configuration: %w", dir, err)
	}
	switch {
	case have.SeparateWAL && !want.SeparateWAL:
		return identity{}, fmt.Errorf(
			"multiraft: the raft log in %s keeps its write-ahead log in a separate directory: set --wal-dir to that directory", dir)
	case !have.SeparateWAL && want.SeparateWAL:
		return identity{}, fmt.Errorf(
			"multiraft: the raft log in %s keeps its write-ahead log in the same directory: start without --wal-dir", dir)
	}
	return have, nil
}

func writeIdentity(dir string, s identity) error {
	b, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		return fmt.Errorf("multiraft: encoding the stamp: %w", err)
	}
	if err := diskutil.WriteAtomically(filepath.Join(dir, identityFile), append(b, '\n')); err != nil {
		return fmt.Errorf("multiraft: %w", err)
	}
	return nil
}

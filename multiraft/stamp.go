package multiraft

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/kvd-io/kvd/internal/disk/durable"
	"github.com/kvd-io/kvd/multiraft/logstore"
)

const (
	stampFile   = "raft.json"
	stampFormat = 1
)

// stamp is the content of raft.json: the settings that are fixed once a data directory has been
// used. Only StepWorkers may change. StepWorkers is stored because older releases read it from this
// file and compare it with Dragonboat's flag file.
type stamp struct {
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

func (c *Config) stamp() stamp {
	return stamp{Format: stampFormat, MemberID: fmt.Sprintf("%016x", c.MemberID), DeploymentID: fmt.Sprintf("%016x", c.DeploymentID),
		StepWorkers: c.stepWorkers, LogFormat: logstore.Format, SeparateWAL: c.WALDir != ""}
}

// readStamp reads the directory's raft.json, checks that its settings match the wanted settings,
// and returns the settings in effect. If raft.json does not exist, readStamp creates it with the
// Complete field set to false.
func readStamp(dir string, want stamp) (stamp, error) {
	path := filepath.Join(dir, stampFile)
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return want, writeStamp(dir, want)
	}
	if err != nil {
		return stamp{}, fmt.Errorf("multiraft: reading the stamp: %w", err)
	}
	have, err := parseStamp(dir, b, want)
	if err == nil && !have.Complete {
		return want, writeStamp(dir, want)
	}
	return have, err
}

// parseStamp decodes the content of a directory's raft.json, and checks that its settings match the
// wanted settings.
func parseStamp(dir string, b []byte, want stamp) (stamp, error) {
	var have stamp
	if err := json.Unmarshal(b, &have); err != nil {
		return stamp{}, fmt.Errorf("multiraft: %s is damaged: %w", filepath.Join(dir, stampFile), err)
	}
	if have.Format > stampFormat {
		return stamp{}, fmt.Errorf("multiraft: %s was written by a newer version (format %d, this one knows %d)",
			dir, have.Format, stampFormat)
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
		return stamp{}, fmt.Errorf("multiraft: %s belongs to another member or configuration: %w", dir, err)
	}
	switch {
	case have.SeparateWAL && !want.SeparateWAL:
		return stamp{}, fmt.Errorf(
			"multiraft: the raft log in %s keeps its write-ahead log in a separate directory: set --wal-dir to that directory", dir)
	case !have.SeparateWAL && want.SeparateWAL:
		return stamp{}, fmt.Errorf(
			"multiraft: the raft log in %s keeps its write-ahead log in the same directory: start without --wal-dir", dir)
	}
	return have, nil
}

func writeStamp(dir string, s stamp) error {
	b, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		return fmt.Errorf("multiraft: encoding the stamp: %w", err)
	}
	if err := durable.WriteFile(filepath.Join(dir, stampFile), append(b, '\n')); err != nil {
		return fmt.Errorf("multiraft: %w", err)
	}
	return nil
}

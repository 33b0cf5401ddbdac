package simulation

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/tests/internal/whole"
)

// badStarts lists ways in which an operator can damage a file or directory of the Raft log. edit
// returns the file's new content. If edit is nil, the path is removed instead. The member must then
// fail to start, with an error that contains want.
var badStarts = []struct {
	pattern string
	edit    func(string) string
	want    string
}{
	{"/data/raft", nil, "cannot start safely"},
	{"/data/raft/raft.json", nil, "cannot start safely"},
	{"/data/raft/host", nil, "cannot start safely"},
	{"/data/raft/log", nil, "cannot start safely"},
	{"/wal/log", nil, "mount the correct one"},
	{"/wal/log/tie", strings.ToUpper, "mount the correct one"},
	{"/data/raft/raft.json", func(s string) string { return s[:len(s)/2] }, "is damaged"},
	{"/data/raft/raft.json", strings.NewReplacer(`"member": "`, `"member": "1`).Replace, "belongs to another member"},
	{"/data/raft/raft.json", strings.NewReplacer(`"format": `, `"format": 9`).Replace, "newer version"},
}

// startBadly checks that a member refuses to start with a Raft log that is incomplete or belongs to
// another member, and that it serves again once the files are put back.
func startBadly(r *round) {
	r.checkOperationsFinish()
	m := pick(r.rng, r.gateways())
	m.Stop()
	for _, i := range r.rng.Perm(len(badStarts))[:4] {
		bad := badStarts[i]
		paths := m.glob(bad.pattern)
		if len(paths) == 0 {
			continue // no file matches if the round has no WAL directory
		}
		r.Note("FAULT %s starts with a bad %s", m.Name, bad.pattern)
		r.changeFiles(m, paths, func(path string) error {
			original, _ := os.ReadFile(path) // fails for a directory, which is only moved
			err := os.Rename(path, path+".original")
			if err == nil && bad.edit != nil {
				err = os.WriteFile(path, []byte(bad.edit(string(original))), 0o600)
			}
			return err
		})
		r.expectExit(m, bad.want, m.Start)
		r.changeFiles(m, paths, func(path string) error { return errors.Join(os.RemoveAll(path), os.Rename(path+".original", path)) })
	}
	flags := m.Flags
	if m.Flags = slices.DeleteFunc(slices.Clone(flags), func(f string) bool { return f == walFlag }); len(m.Flags) == len(flags) {
		m.Flags = append(m.Flags, walFlag)
	}
	r.expectExit(m, "--wal-dir", m.Start)
	m.Flags = flags
	r.checkService()

	r.Note("FAULT a cleanup job deletes the *.log files of %s", m.Name)
	r.expectExit(m, "saved from memory", func() {
		_ = m.eachFile(append(m.glob("/data/raft/log/*.log"), m.glob("/wal/log/*.log")...), os.Remove) // Pebble may have deleted the file already
	})
	r.checkService()
	r.Counts["bad starts"]++
}

func (r *round) changeFiles(m *member, paths []string, do func(string) error) {
	if err := m.eachFile(paths, do); err != nil {
		r.Fail("changing %s on %s: %v", paths, m.Name, err)
	}
	m.Disk.SyncAll()
}

// expectExit calls cause, and waits until the member exits with an error that contains want.
func (r *round) expectExit(m *member, want string, cause func()) {
	exited := false
	r.OnExit = func(machine *whole.Machine, err error) {
		if machine != m.Machine {
			r.exited(machine, err)
			return
		}
		exited = true
		if err == nil || !strings.Contains(err.Error(), want) {
			r.Fail("%s exited with %v instead of %q", m.Name, err, want)
		}
	}
	cause()
	r.until(recoveryTimeout, m.Name+" exits with "+want, func(context.Context) error {
		if !exited {
			return errors.New("it is running")
		}
		return nil
	})
	r.OnExit = r.exited
}

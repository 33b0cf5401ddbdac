package steady

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/load"
)

// Build is the kvd and kvctl binaries of one commit.
type Build struct {
	Name, Kvd, Kvctl string
}

// rolls does a rolling upgrade to each build in Rolls. It uses the kvctl of the build that is being
// rolled out, so that old and new clients are tested against old and new members.
func (r *run) rolls(int) error {
	changes := 0
	for _, build := range r.Rolls {
		for _, m := range r.c.Members {
			r.load.Phase(fmt.Sprintf("%s gets %s", m.Name, build.Name))
			m.SetBinary(build.Kvd)
			if err := r.restart(m); err != nil {
				return fmt.Errorf("%s as %s: %w", m.Name, build.Name, err)
			}
			r.Kvctl = build.Kvctl
			if changes == 0 && r.Rolled != nil {
				if err := r.Rolled(r.ctx, m); err != nil {
					return err
				}
			}
			changes++
			if err := r.change(changes); err != nil {
				return fmt.Errorf("with %s as %s: %w", m.Name, build.Name, err)
			}
		}
	}
	return nil
}

// change runs each kind of administrative operation once. n is the sequence number of this call,
// from which the operations derive their keys and names.
func (r *run) change(n int) error {
	for _, step := range []struct {
		name string
		do   func(n int) error
	}{
		{"split, transfer and merge", r.changeShards},
		{"setting", r.changeSetting},
		{"user", r.changeUsers},
		{"snapshot", r.saveSnapshot},
	} {
		if err := step.do(n); err != nil {
			return fmt.Errorf("%s: %w", step.name, err)
		}
	}
	return nil
}

// changeShards splits a shard and transfers the new one. For odd n, it merges the two again.
func (r *run) changeShards(n int) error {
	key := load.Key(n * load.Keys / 32)
	if err := r.split(key); err != nil {
		return err
	}
	all, err := r.settled()
	if err != nil {
		return err
	}
	at := slices.IndexFunc(all, func(s cluster.Shard) bool { return s.Start == key })
	left, right := all[at-1].ID, all[at].ID
	if err := r.transfer(right, r.c.Members[n%len(r.c.Members)].Name); err != nil || n%2 == 0 {
		return err
	}
	return r.merge(left, right)
}

// changeSetting changes a setting and waits until every member reports the new value.
func (r *run) changeSetting(n int) error {
	value := fmt.Sprint(1000 + n)
	if _, err := r.c.Kvctl(r.ctx, r.Kvctl, "cluster", "settings", "set", "merge-after-seconds", value); err != nil {
		return err
	}
	return r.until(func(ctx context.Context) error {
		for _, m := range r.c.Members {
			out, err := m.Kvctl(ctx, r.Kvctl, "cluster", "settings")
			if err != nil {
				return err
			}
			if !bytes.Contains(out, []byte(value)) {
				return fmt.Errorf("%s does not know that merge-after-seconds is %s:\n%s", m.Name, value, out)
			}
		}
		return nil
	})
}

// changeUsers adds a user with a role and deletes both.
func (r *run) changeUsers(n int) error {
	user, role := fmt.Sprint("user", n), fmt.Sprint("role", n)
	for _, args := range [][]string{
		{"user", "add", user + ":secret"},
		{"role", "add", role},
		{"role", "grant-permission", role, "readwrite", load.Prefix, "--prefix"},
		{"user", "grant-role", user, role},
		{"user", "get", user, "--detail"},
		{"user", "delete", user},
		{"role", "delete", role},
	} {
		if _, err := r.c.Kvctl(r.ctx, r.Kvctl, args...); err != nil {
			return err
		}
	}
	return nil
}

// saveSnapshot saves snapshots from one member into a directory, which also accepts those of
// tenants.
func (r *run) saveSnapshot(n int) error {
	dir, err := os.MkdirTemp(r.c.Dir, "snapshots")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	if _, err := r.c.Members[n%len(r.c.Members)].Kvctl(r.ctx, r.Kvctl, "snapshot", "save", dir); err != nil {
		return err
	}
	files, err := filepath.Glob(filepath.Join(dir, "*.db"))
	if err != nil || len(files) == 0 {
		return errors.Join(errors.New("no file was saved"), err)
	}
	saved, err := os.Stat(files[0])
	if err == nil && saved.Size() == 0 {
		err = errors.New("the file is empty")
	}
	return err
}

package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// tenantsDir is the subdirectory of a host cluster's backup target in which its tenants store their
// backups, if the host cluster's backup includes tenants.
const tenantsDir = "kvd-tenants"

// TenantTarget returns the location of a tenant's backup within the backup target of its host
// cluster. The path includes the tenant's cluster ID, to separate tenants that had the same name at
// different times.
func TenantTarget(host backuptarget.Target, name string, clusterID uint64) backuptarget.Target {
	below := tenantDir(name, clusterID)
	if host.Directory != "" {
		host.Directory = path.Join(host.Directory, below)
	} else {
		host.Prefix = path.Join(host.Prefix, below)
	}
	return host
}

func tenantDir(name string, clusterID uint64) string {
	return fmt.Sprintf("%s/%s-%016x", tenantsDir, name, clusterID)
}

// FormerTenants lists the tenants' timelines in a host cluster's backup, except those of the
// tenants given in the parameter "present". The map key is the tenant's directory. id is the host
// cluster's backup ID.
func FormerTenants(ctx context.Context, s store.Store, id uint64, present []*kvdpb.ArchiveTenant) (map[string][]*Catalog, error) {
	skip := map[string]bool{}
	for _, t := range present {
		skip[tenantDir(t.Name, t.ClusterId)] = true
	}
	dirs := map[string]listing{}
	err := s.List(ctx, tenantsDir+"/", func(f store.File) error {
		name, rest, _ := strings.Cut(strings.TrimPrefix(f.Name, tenantsDir+"/"), "/")
		dir := tenantsDir + "/" + name
		if line, ok := parseTimeline(rest); skip[dir] || !ok || line.Cluster != id {
			return nil
		}
		if dirs[dir] == nil {
			dirs[dir] = listing{}
		}
		dirs[dir].add(store.File{Name: rest, Size: f.Size})
		return nil
	})
	if err = ignoreForeign(err, tenantsDir); err != nil {
		return nil, fmt.Errorf("list the backups of tenants: %w", err)
	}
	former := map[string][]*Catalog{}
	for dir, found := range dirs {
		former[dir] = found.catalogs()
	}
	return former, nil
}

// IsTenantTarget reports whether a URL has the form that [TenantTarget] produces.
func IsTenantTarget(url string) bool {
	url, _, _ = strings.Cut(url, "?")
	return path.Base(path.Dir(url)) == tenantsDir
}

// ErrNoConfig means that the backup has no record of the cluster configuration. This happens with
// backups from older releases. Some never recorded the configuration, and others could store a base
// snapshot before they first recorded it.
var ErrNoConfig = errors.New("the backup has no record of settings and tenants at that time")

// ReadConfig returns the settings, rate limits and tenants that the cluster had at the time w.At.
// In two cases it returns the first configuration that was recorded after w.At instead:
//   - No configuration was recorded before w.At.
//   - None was recorded between the last base snapshot and w.At, and the log before that snapshot
//     is corrupt or missing.
//
// The result is marked as uncertain if the configuration may have changed without being recorded.
func ReadConfig(ctx context.Context, w Wanted) (found *kvdpb.ArchiveConfig, err error) {
	logs := w.Catalog.inOrder()
	last := slices.IndexFunc(logs, func(l Log) bool { return l.To >= w.Revision && !l.Time.Before(w.At) })
	if last < 0 {
		last = len(logs) - 1
	}
	at := w.At.UnixMilli()
	// resumed is the configuration that a backup writer recorded at its startup, if it started
	// after the requested time (w.At). It is set only if that writer's log begins before the
	// requested point. If it differs from the configuration found for w.At, the time of the change
	// is unknown. The result is then marked as uncertain.
	var resumed *kvdpb.ArchiveConfig
	read := func(l Log) error {
		var inFile *kvdpb.ArchiveConfig
		var from int64
		err := readLog(ctx, w.From, w.Catalog.Timeline, l, func(f *kvdpb.ArchiveFrame) error {
			from = cmp.Or(f.GetHead().GetFrom(), from)
			c := f.GetBlock().GetConfig()
			if c != nil && (inFile == nil || c.AtMs <= at) {
				inFile = c
			}
			if c.GetFirst() && c.AtMs > at && from <= w.Revision+1 && (resumed == nil || c.AtMs < resumed.AtMs) {
				resumed = c
			}
			return nil
		})
		found = cmp.Or(inFile, found)
		return err
	}
	tolerate := func(err error) error {
		if _, bad := errors.AsType[*FileError](err); bad {
			return w.From.Tolerate(err)
		}
		return err
	}
	// readLater searches the log files of the hour after w.At for a configuration record. The
	// backup writer stores such a record after each base snapshot.
	readLater := func() (err error) {
		for i := last + 1; i > 0 && i < len(logs) && err == nil && found == nil && logs[i-1].Time.Sub(w.At) < time.Hour; i++ {
			err = tolerate(read(logs[i]))
		}
		return err
	}
	uncertain := false
	for i := last; i >= 0 && err == nil && (found == nil || found.AtMs > at); i-- {
		l, later := logs[i], found
		gap := i < last && l.To+1 < logs[i+1].From && !w.Catalog.complete(l.To, logs[i+1].From-1)
		err = read(l)
		if _, bad := errors.AsType[*FileError](err); (bad || gap) && w.Catalog.supersedes(l, w.At) {
			earlier := found
			if found, uncertain = later, true; readLater() == nil && found != nil {
				err = nil
				break
			}
			found = earlier
		}
		err = tolerate(err)
	}
	if err == nil {
		err = readLater() // if nothing was found: records before the oldest base snapshot may have been pruned
	}
	switch {
	case err != nil:
		return nil, err
	case found == nil:
		return nil, ErrNoConfig
	}
	if resumed != nil && resumed != found {
		resumed.AtMs, resumed.First, resumed.Record = found.AtMs, found.First, found.Record
		found.Uncertain = !proto.Equal(resumed, found)
	}
	found.Uncertain = found.Uncertain || uncertain
	return found, nil
}

// supersedes reports whether a base snapshot taken at or before the given time already contains the
// changes to keys, users and leases in log file l.
func (c *Catalog) supersedes(l Log, at time.Time) bool {
	return slices.ContainsFunc(c.Bases, func(b Base) bool {
		return !b.Time.After(at) && (l.precedes(b) || !l.Empty() && l.To <= b.Revision)
	})
}

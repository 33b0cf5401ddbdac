package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/version"
)

const (
	// certificatesName is the subdirectory for automatically generated TLS certificates. etcd uses
	// the same name.
	certificatesName = "fixtures"
	// BallastName is the name of the file that reserves disk space. Package space shrinks it when
	// the disk is full.
	BallastName = "ballast"
	// HeatName is the name of the file that saves the hot key statistics (package usage) across
	// restarts. The file may be missing.
	HeatName = "heat"
	// SlowName is the name of the file that saves the slowest requests (package usage) across
	// restarts. The file may be missing.
	SlowName = "requests"
	// EventsName is the name of the file that saves the event log. The file may be missing.
	EventsName = "kvd-events.jsonl"
	// TenantsName is the subdirectory that holds one directory for each tenant member on this host.
	TenantsName = "tenants"
	// etcdName is the subdirectory in which etcd keeps all its data. From level 10 on, kvd keeps a
	// marker file under this name.
	etcdName = "member"
)

// own lists the files and subdirectories of a data directory that hold the member's data. kvd
// writes and deletes files under these names.
var own = []string{"backup", "birth.pb", "placement", "raft", "runs.json", "shards"}

// Owns reports whether a file or subdirectory with this name in a data directory belongs to kvd.
func Owns(name string) bool {
	switch name = strings.TrimSuffix(name, ".tmp"); name {
	case lockName, identityName, restoringName, certificatesName, BallastName, HeatName, SlowName, EventsName, TenantsName, etcdName:
		return true
	}
	return slices.Contains(own, name)
}

// stores lists lowercase file name patterns that are typical of the data directories of other
// databases.
var stores = []struct{ pattern, store string }{
	{etcdName, "etcd"},
	{"pg_version", "PostgreSQL"}, {"ibdata*", "MySQL"}, {"wiredtiger*", "MongoDB"}, {"version-2", "ZooKeeper"}, {"serf", "Consul"},
	{"meta.properties", "Kafka"}, {"*.rdb", "Redis"}, {"*.aof", "Redis"}, {"appendonlydir", "Redis"},
	{"manifest-*", "an LSM store"}, {"*.sst", "an LSM store"}, {"*.ldb", "an LSM store"},
	{"*.db", "a database"}, {"*.mdb", "a database"}, {"*.sqlite*", "a database"},
}

// storeOf returns the database that a file with this name probably belongs to. Hidden files never
// match.
func storeOf(name string) (store string, found bool) {
	if strings.HasPrefix(name, ".") {
		return "", false
	}
	for _, s := range stores {
		if match, err := filepath.Match(s.pattern, strings.ToLower(name)); err == nil && match {
			return s.store, true
		}
	}
	return "", false
}

// checkContents checks that kvd may use the directory. It rejects any directory that holds an etcd
// member's data. A directory without an identity file is also rejected if it holds data of a kvd
// member or of another database. checkContents returns the names of unrelated files, which kvd
// leaves alone, such as lost+found, a log file or the contents of a home directory.
func checkContents(path string) (others []string, err error) {
	if _, err := os.Lstat(filepath.Join(path, identityName)); err == nil {
		// Reject a directory that has both kvd's and etcd's data. Otherwise an operator would
		// eventually start the server whose data is outdated.
		if info, err := os.Lstat(filepath.Join(path, etcdName)); err == nil && !isMarker(info.Mode()) {
			return nil, fmt.Errorf("data directory %q contains data of both a kvd member and an etcd member (%q): "+
				"move one of them to a separate directory", path, etcdName)
		}
		return nil, nil
	}
	if _, err := os.Lstat(filepath.Join(path, restoringName)); err == nil {
		return nil, fmt.Errorf("data directory %q contains an interrupted restore; run kvctl snapshot restore again", path)
	}
	entries, err := os.ReadDir(path)
	if err != nil {
		return nil, fmt.Errorf("read data directory: %w", err)
	}
	for _, e := range entries {
		name := e.Name()
		store, foreign := storeOf(name)
		switch {
		case slices.Contains(own, name), name == etcdName && isMarker(e.Type()):
			return nil, fmt.Errorf("data directory %q contains member data (%q), but the file %s that identifies the member is "+
				"missing: restore that file, or use a different data directory", path, name, identityName)
		case foreign && store == "etcd":
			return nil, fmt.Errorf("data directory %q contains an etcd member (%q), which kvd cannot open; "+
				"convert it with --adopt-etcd, or use a new directory for kvd, and migrate the data with a snapshot or kvctl migrate", path, name)
		case foreign:
			return nil, fmt.Errorf("data directory %q is not a kvd data directory: it contains %q, "+
				"which looks like the data of %s; use a separate directory for kvd", path, name, store)
		case !Owns(name):
			others = append(others, name)
		}
	}
	return others, nil
}

// Others returns the names of the files that were already in a new data directory and do not belong
// to kvd.
func (d *Dir) Others() []string { return d.others }

// markerText explains the marker file to an operator. kvd never reads it.
const markerText = "This data directory belongs to kvd. This file keeps etcd from starting here with an empty store.\n"

// isMarker reports whether the file that has the name of etcd's subdirectory is kvd's marker. Any
// regular file counts, because etcd 3.4 to 3.7 fail to start if they cannot create that
// subdirectory. Without the marker, etcd would serve an empty store at this member's addresses.
func isMarker(mode fs.FileMode) bool { return mode.IsRegular() }

// keepEtcdOut durably creates the marker if it is missing. Releases below level 10 reject a
// directory with the marker, so the identity file must record that level first.
func (d *Dir) keepEtcdOut() error {
	if d.Level() < version.Level10 {
		return nil
	}
	f, err := os.OpenFile(d.Join(etcdName), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("create the file that keeps etcd out of the data directory: %w", err)
	}
	// An empty marker works too, so a full disk need not stop the member.
	_, _ = f.WriteString(markerText)
	_ = f.Close()
	return diskutil.SyncDir(d.path)
}

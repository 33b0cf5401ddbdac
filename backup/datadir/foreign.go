package datadir

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

const (
	// certificatesName is where made certificates lie, as in etcd.
	certificatesName = "fixtures"
	// BallastName is the file that package space shrinks when the disk is full.
	BallastName = "ballast"
	// HeatName is package heat's, which does without it if need be.
	HeatName = "heat"
	// SlowName is package api's, for slow requests, and may be missing as well.
	SlowName = "requests"
	// TenantsName has a directory for each seat of a tenant.
	TenantsName = "tenants"
	// etcdName is where etcd keeps all its data.
	etcdName = "member"
)

// own are the names in a directory that hold a member's data. kvd writes and deletes below them.
var own = []string{"backup", "birth.pb", "placement", "raft", "runs.json", "shards"}

// Owns reports whether a name in the directory is kvd's.
func Owns(name string) bool {
	switch name = strings.TrimSuffix(name, ".tmp"); name {
	case lockName, stampName, restoringName, certificatesName, BallastName, HeatName, SlowName, TenantsName:
		return true
	}
	return slices.Contains(own, name)
}

// stores are names that other databases give to what lies at the top of their directories, in small
// letters.
var stores = []struct{ pattern, store string }{
	{etcdName, "etcd"},
	{"pg_version", "PostgreSQL"}, {"ibdata*", "MySQL"}, {"wiredtiger*", "MongoDB"}, {"version-2", "ZooKeeper"}, {"serf", "Consul"},
	{"meta.properties", "Kafka"}, {"*.rdb", "Redis"}, {"*.aof", "Redis"}, {"appendonlydir", "Redis"},
	{"manifest-*", "an LSM store"}, {"*.sst", "an LSM store"}, {"*.ldb", "an LSM store"},
	{"*.db", "a database"}, {"*.mdb", "a database"}, {"*.sqlite*", "a database"},
}

// storeOf tells whose data a name stands for. Hidden ones are of no database.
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

// checkContents rejects a new directory that holds another database's data or a member's data
// without a stamp, and any directory that holds an etcd member. It returns the names of other
// files, which kvd leaves alone, such as lost+found, a log file or the contents of a home
// directory.
func checkContents(path string) (others []string, err error) {
	if _, err := os.Lstat(filepath.Join(path, stampName)); err == nil {
		// With both in one directory, an operator would eventually start the outdated one.
		if _, err := os.Lstat(filepath.Join(path, etcdName)); err == nil {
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
		case slices.Contains(own, name):
			return nil, fmt.Errorf("data directory %q contains member data (%q), but the file %s that identifies the member is "+
				"missing: restore that file, or use a different data directory", path, name, stampName)
		case foreign && store == "etcd":
			return nil, fmt.Errorf("data directory %q contains an etcd member (%q), which kvd cannot open; "+
				"use a new directory for kvd, and migrate the data with a snapshot or kvctl migrate", path, name)
		case foreign:
			return nil, fmt.Errorf("data directory %q is not a kvd data directory: it contains %q, "+
				"which looks like the data of %s; use a separate directory for kvd", path, name, store)
		case !Owns(name):
			others = append(others, name)
		}
	}
	return others, nil
}

// Others are the names of what lay in a new directory already and is not kvd's.
func (d *Dir) Others() []string { return d.others }

package main

import (
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"

	"go.etcd.io/etcd/client/pkg/v3/types"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/feature/adopt/files"
)

// The checks in this file keep a process from serving an empty cluster at the address of a member
// that has data. They run before the process listens or writes anything.

const (
	// packagedConfig is the configuration file of kvd.service.
	packagedConfig = "/etc/kvd/kvd.yaml"
	// etcdDropIn makes etcd.service run kvd.
	etcdDropIn = "/etc/systemd/system/etcd.service.d/kvd.conf"
)

// etcdPaths exist on the machine of an etcd member or a converted member, also while it is stopped.
var etcdPaths = []string{"/var/lib/etcd", "/etc/kubernetes/pki/etcd/peer.crt"}

// checkService rejects kvd.service on a machine whose member runs under etcd's name. The service
// would take that member's ports at its next restart. exists reports whether a file exists.
func checkService(cfg *config.Config, exists func(string) bool) error {
	etcdPort := func(u url.URL) bool { return u.Port() == "2379" || u.Port() == "2380" }
	if cfg.File != packagedConfig || cfg.AdoptEtcd || !slices.ContainsFunc(slices.Concat(cfg.ListenClientURLs, cfg.ListenPeerURLs), etcdPort) {
		return nil
	}
	const refusal = "%s would take etcd's ports, but this machine's member runs as %s (%s exists): " +
		"use that member (docs/converted.md); if it is gone for good, move %[3]s away, or else choose other ports than 2379 and 2380"
	if exists(etcdDropIn) {
		return fmt.Errorf(refusal, cfg.File, "etcd.service", etcdDropIn)
	}
	if i := slices.IndexFunc(etcdPaths, exists); i >= 0 && isNew(cfg.DataDir) {
		return fmt.Errorf(refusal, cfg.File, "etcd.service or a static pod", etcdPaths[i])
	}
	return nil
}

// checkNewDirectory rejects a new data directory if the member should have found data.
func checkNewDirectory(cfg *config.Config) error {
	if !isNew(cfg.DataDir) {
		return nil
	}
	if other := memberNear(cfg.DataDir); other != "" {
		return fmt.Errorf("the member would start with an empty store in %q, but %q holds a member's data: "+
			"correct --data-dir, or move that data", cfg.DataDir, other)
	}
	// With several initial members, package adopt asks the others whether they have data.
	initial, err := types.NewURLsMap(cfg.InitialCluster)
	if err == nil && len(initial) == 1 && cfg.AdoptEtcd && cfg.InitialClusterState == config.StateNew && !cfg.JoinsByItself() {
		return fmt.Errorf("the member would start an empty cluster, because %q has no data to adopt: check --data-dir and its volume, "+
			"restore or replace the member (docs/converted.md), or remove --adopt-etcd to create a new cluster", cfg.DataDir)
	}
	return nil
}

// isNew reports whether a data directory holds no member. It returns false for a directory that
// cannot be used, because opening the directory reports the reason.
func isNew(dir string) bool {
	stage, stageErr := files.Look(dir)
	identity, err := datadir.Look(dir)
	return stageErr == nil && stage == files.Unrelated && err == nil && identity == nil
}

// memberNear returns a data directory of kvd or etcd that is directly above or below dir, or "".
// Debian's etcd keeps its data in /var/lib/etcd/default, which is easily confused with its parent.
func memberNear(dir string) string {
	candidates := []string{filepath.Join(dir, "..")}
	entries, _ := os.ReadDir(dir) // a missing directory has no entries
	for _, e := range entries {
		candidates = append(candidates, filepath.Join(dir, e.Name()))
	}
	for _, other := range candidates {
		if fileExists(filepath.Join(other, "kvd.json")) || fileExists(filepath.Join(other, "member", "snap", "db")) {
			return other
		}
	}
	return ""
}

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

package node

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/internal/feature/adopt/etcddir"
	"github.com/kvd-io/kvd/internal/feature/adopt/files"
	"github.com/kvd-io/kvd/server/config"
	"github.com/kvd-io/kvd/server/space"
)

// Check returns the reasons why the flags or the disk prevent the conversion of a directory that is
// not fenced yet. It changes nothing.
func Check(cfg *config.Config, info *etcddir.Info) error {
	wal, err := walDir(cfg)
	if err != nil {
		return err
	}
	return errors.Join(checkFlags(cfg, info), checkWALDir(cfg, wal), files.Check(cfg.DataDir, wal), checkSpace(cfg, info))
}

func checkFlags(cfg *config.Config, info *etcddir.Info) error {
	if cfg.ForceNewCluster {
		return errors.New("--force-new-cluster cannot be combined with --adopt-etcd: start etcd with that flag once, and then adopt the member")
	}
	advertised := func(url string) bool { return slices.Contains(cfg.AdvertisePeerURLs.StringSlice(), url) }
	for _, m := range info.Members {
		if m.ID == info.MemberID && m.Name != cfg.Name && !slices.ContainsFunc(m.PeerURLs, advertised) {
			return fmt.Errorf("the directory belongs to member %q at %s, but the flags describe %q at %s: start kvd with etcd's flags",
				m.Name, strings.Join(m.PeerURLs, ","), cfg.Name, cfg.AdvertisePeerURLs)
		}
	}
	return nil
}

// walDir returns the absolute path of --wal-dir, or "" if that flag is not set.
func walDir(cfg *config.Config) (string, error) {
	if cfg.WALDir == "" {
		return "", nil
	}
	return filepath.Abs(cfg.WALDir)
}

func checkWALDir(cfg *config.Config, wal string) error {
	data, err := filepath.Abs(cfg.DataDir)
	if err != nil {
		return err
	}
	resolve := func(path string) string {
		resolved, _ := filepath.EvalSymlinks(path) // reading etcd's files reports a missing directory
		return cmp.Or(resolved, path)
	}
	member := filepath.Join(data, "member")
	if strings.HasPrefix(wal+"/", member+"/") || strings.HasPrefix(resolve(wal)+"/", filepath.Join(resolve(data), "member")+"/") {
		return fmt.Errorf("--wal-dir %q is inside %q, which the conversion renames: keep the log in %q, and remove the flag",
			cfg.WALDir, member, filepath.Join(member, "wal"))
	}
	return nil
}

// checkSpace requires space for the snapshot file and for the store, which is at most as large.
func checkSpace(cfg *config.Config, info *etcddir.Info) error {
	disks, err := space.Room(cfg.DataDir)
	if err != nil || len(disks) == 0 {
		return err
	}
	if need := 2*info.Bytes + space.ReserveOf(disks[0], cfg.DiskReserveBytes); disks[0].Free < need {
		return fmt.Errorf("the conversion needs %d MiB of free disk space in %q, and %d MiB are free: free some space, or defragment etcd",
			need>>20+1, cfg.DataDir, disks[0].Free>>20)
	}
	return nil
}

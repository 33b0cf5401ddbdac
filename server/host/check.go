package host

import (
	"context"
	"errors"
	"path/filepath"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/server/joining"
	"github.com/kvd-io/kvd/server/recovery/forcenew"
)

// CheckDirectory makes those startup checks of the data directory that need no lock and write
// nothing.
func CheckDirectory(ctx context.Context, cfg *config.Config) error {
	stamp, err := datadir.Look(cfg.DataDir)
	log := multiraft.Config{Dir: filepath.Join(cfg.DataDir, joining.RaftDir), WALDir: cfg.WALDir}
	switch {
	case err != nil:
		return err
	case stamp == nil: // the data directory is new, but --wal-dir may not be
		_, err := multiraft.CheckLogs(log)
		return err
	case stamp.Left:
		return joining.CheckRejoin(cfg)
	}
	id, err := joining.Stored(ctx, cfg, stamp)
	if err != nil {
		return err
	}
	runs, err := openRuns(cfg)
	if err != nil {
		return err
	}
	log.MemberID, log.DeploymentID = id.Member, id.Cluster
	if log.Used, err = joining.LogUsed(cfg.DataDir); err != nil {
		return err
	}
	if _, err := multiraft.CheckLogs(log); err != nil {
		return err
	}
	// The identity file has no URLs if an older release or a restore wrote it.
	for _, urls := range [][]string{stamp.PeerURLs, runs.PeerURLs(), id.InitialMember(id.Member).GetPeerUrls()} {
		if len(urls) > 0 {
			return id.Verify(cfg, stamp.Name, urls)
		}
	}
	return nil
}

// openRuns reads runsFile. It fails if other members have found the data directory to be outdated,
// unless --force-new-cluster continues without them or the directory awaits a recovery.
func openRuns(cfg *config.Config) (*peer.Runs, error) {
	runs, err := peer.OpenRuns(filepath.Join(cfg.DataDir, runsFile))
	if !errors.Is(err, peer.ErrOutlived) {
		return runs, err
	}
	if restored, failed := forcenew.AwaitsRecovery(cfg.DataDir); restored || cfg.ForceNewCluster || failed != nil {
		return runs, failed
	}
	return runs, err
}

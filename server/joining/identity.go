package joining

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Identity holds the cluster and member IDs of a process or a tenant member.
type Identity struct {
	Cluster, Member, Incarnation uint64
	// Bootstrap is the cluster's bootstrap configuration, as computed from the flags. It is nil if
	// the flags no longer match the data directory, which is normal because members and URLs
	// change.
	Bootstrap *clusterstate.Cluster
	// Fresh is set on the first start with this data directory. LogUsed is set if the directory's
	// Raft log has been used before.
	Fresh, LogUsed bool
	// Restored is set if a snapshot restore has created the data directory.
	Restored bool
	// Unverified is set if neither --name nor the bootstrap flags match the data directory. The
	// caller must then compare the peer URLs with the member list, to rule out that the directory
	// belongs to another member.
	Unverified bool
	// Replica is the ID of the local placement group replica if the member joined a running
	// cluster, and otherwise zero. Peers lists the cluster's members at the time of that join.
	Replica uint64
	Peers   []datadir.Peer
}

// InitialMember returns a member of the bootstrap configuration, or nil.
func (id *Identity) InitialMember(member uint64) *kvdpb.Member {
	if id.Bootstrap != nil {
		for _, m := range id.Bootstrap.Members {
			if m.Id == member {
				return m
			}
		}
	}
	return nil
}

// Verify returns an error if the data directory belongs to another member than the flags describe.
// name and peerURLs are those of the directory's member.
func (id *Identity) Verify(cfg *config.Config, name string, peerURLs []string) error {
	if !id.Unverified || SharesURL(peerURLs, cfg.AdvertisePeerURLs.StringSlice()) {
		return nil
	}
	return fmt.Errorf("data directory %q belongs to member %q (%x) of cluster %x at %s, "+
		"but the flags describe a different member, %q at %s: use another data directory, "+
		"or start the original member with its own name",
		cfg.DataDir, name, id.Member, id.Cluster, strings.Join(peerURLs, ","), cfg.Name, cfg.AdvertisePeerURLs)
}

// Identify returns the identity of this process from the data directory's identity file (the
// stamp). For a new directory, it derives the identity from the flags or asks a running cluster,
// and then writes that file.
func Identify(ctx context.Context, cfg *config.Config, dir *datadir.Dir) (*Identity, error) {
	id, err := identify(ctx, cfg, dir)
	if err != nil {
		return nil, err
	}
	used, err := LogUsed(dir.Join())
	log, logErr := Exists(dir.Join(RaftDir))
	if err := errors.Join(err, logErr); err != nil {
		return nil, fmt.Errorf("read the data directory: %w", err)
	}
	id.LogUsed = used
	if used || id.Fresh || log {
		return id, nil
	}
	// The directory has an identity file but no data. Either the first start was interrupted, or
	// the data was lost. Ask the peers whether this member has served before.
	peers := id.Peers
	if id.Bootstrap != nil {
		peers = PeersOf(id.Bootstrap.Members)
	}
	_, err = ProbePeers(ctx, cfg, id.Cluster, id.Member, peers)
	return id, err
}

func identify(ctx context.Context, cfg *config.Config, dir *datadir.Dir) (*Identity, error) {
	incarnation, err := datadir.NewIncarnation()
	if err != nil {
		return nil, err
	}
	stamp := dir.Identity()
	if stamp == nil || stamp.Left {
		first := firstIdentity
		if stamp != nil {
			first = func(ctx context.Context, cfg *config.Config) (*Identity, *datadir.Identity, error) {
				return rejoin(ctx, cfg, dir)
			}
		}
		id, s, err := first(ctx, cfg)
		if err != nil {
			return nil, err
		}
		id.Incarnation, id.Fresh = incarnation, true
		return id, dir.WriteIdentity(*s)
	}
	id, err := Stored(ctx, cfg, stamp)
	if err == nil {
		id.Incarnation = incarnation
	}
	return id, err
}

// Stored returns the identity of an existing data directory. It changes nothing.
func Stored(ctx context.Context, cfg *config.Config, stamp *datadir.Identity) (*Identity, error) {
	if id, err := restoredIdentity(cfg, stamp); id != nil || err != nil {
		return id, err
	}
	id := &Identity{Cluster: uint64(stamp.ClusterID), Member: uint64(stamp.MemberID), Replica: stamp.Replica, Peers: stamp.Peers}
	// A renamed member may still have its original name in --initial-cluster.
	for _, name := range []string{cfg.Name, stamp.Name} {
		for _, bootstrap := range bootstrapsFor(ctx, cfg, name) {
			if bootstrap.ID == id.Cluster {
				id.Bootstrap = bootstrap
				return id, nil
			}
		}
	}
	id.Unverified = stamp.Name != cfg.Name
	return id, nil
}

// bootstrapsFor returns the bootstrap configurations that the flags may describe for a member name.
// It returns none if the flags do not describe a new cluster.
func bootstrapsFor(ctx context.Context, cfg *config.Config, name string) []*clusterstate.Cluster {
	named := *cfg
	named.Name = name
	b, err := named.Bootstrap(ctx)
	if err != nil || !b.New {
		return nil
	}
	births, err := bootstraps(cfg, b)
	if err != nil {
		return nil
	}
	return births
}

// bootstraps returns the bootstrap configuration of a new cluster. If kvd's first release parsed
// the cluster token differently, it also returns the configuration that members of that release
// compute.
func bootstraps(cfg *config.Config, b *config.Bootstrap) ([]*clusterstate.Cluster, error) {
	tokens := []string{b.Token}
	if b.FormerToken != "" {
		tokens = append(tokens, b.FormerToken)
	}
	births := make([]*clusterstate.Cluster, len(tokens))
	for i, token := range tokens {
		var err error
		if births[i], err = clusterstate.Bootstrap(b.Members.String(), token, cfg.InitialSplitKeys); err != nil {
			return nil, err
		}
	}
	return births, nil
}

// firstIdentity determines the identity of a member with a new data directory, and the identity
// file (stamp) to write there.
func firstIdentity(ctx context.Context, cfg *config.Config) (*Identity, *datadir.Identity, error) {
	if cfg.JoinsByItself() {
		return joinByItself(ctx, cfg)
	}
	b, err := cfg.Bootstrap(ctx)
	if err != nil {
		return nil, nil, err
	}
	var j *runningCluster
	if b.New {
		j, err = joinIfRunning(ctx, cfg, b)
	} else {
		j, err = join(ctx, cfg, b)
	}
	switch {
	case err != nil:
		return nil, nil, err
	case j == nil || j.isInitialMember():
		return bootstrapIdentity(ctx, cfg, b, j)
	}
	id, stamp := j.identity(cfg.Name)
	return id, stamp, nil
}

// joinByItself asks a running cluster to add this member, and returns the new identity and identity
// file. It is used when the flags name the cluster only through --join.
func joinByItself(ctx context.Context, cfg *config.Config) (*Identity, *datadir.Identity, error) {
	j, err := requestJoin(ctx, cfg)
	switch {
	case err != nil:
		return nil, nil, err
	case j.isInitialMember():
		return nil, nil, j.errBootstrapMismatch()
	}
	id, stamp := j.identity(cfg.Name)
	return id, stamp, nil
}

// bootstrapIdentity returns the identity of an initial member. running is the cluster if it is
// known to have started without this member, and otherwise nil.
func bootstrapIdentity(
	ctx context.Context, cfg *config.Config, b *config.Bootstrap, running *runningCluster,
) (*Identity, *datadir.Identity, error) {
	births, err := bootstraps(cfg, b)
	if err != nil {
		return nil, nil, err
	}
	if running != nil {
		births = slices.DeleteFunc(births, func(bootstrap *clusterstate.Cluster) bool { return bootstrap.ID != running.id })
		if len(births) == 0 {
			return nil, nil, running.errBootstrapMismatch()
		}
	}
	bootstrap := births[0]
	for _, possible := range births {
		expected, err := ProbePeers(ctx, cfg, possible.ID, possible.Member(cfg.Name).Id, PeersOf(possible.Members))
		if errors.Is(err, ErrRemoved) {
			return nil, nil, removedWithoutData{}
		}
		if err != nil {
			return nil, nil, err
		}
		if expected {
			bootstrap = possible
			break
		}
	}
	me := bootstrap.Member(cfg.Name)
	return &Identity{Cluster: bootstrap.ID, Member: me.Id, Bootstrap: bootstrap},
		&datadir.Identity{ClusterID: datadir.ID(bootstrap.ID), MemberID: datadir.ID(me.Id), Name: cfg.Name}, nil
}

// identity returns the identity, and the data directory's identity file (stamp), of a member that
// was added to a running cluster.
func (j *runningCluster) identity(name string) (*Identity, *datadir.Identity) {
	s := &datadir.Identity{
		ClusterID: datadir.ID(j.id), MemberID: datadir.ID(j.me.Id), Name: name, Replica: j.me.Replica, Peers: PeersOf(j.members),
		Level: j.level,
	}
	return &Identity{Cluster: j.id, Member: j.me.Id, Replica: j.me.Replica, Peers: s.Peers}, s
}

// SharesURL reports whether two lists have a URL in common.
func SharesURL(a, b []string) bool {
	return slices.ContainsFunc(a, func(url string) bool { return slices.Contains(b, url) })
}

// restoredIdentity returns the identity of a directory that was restored from a snapshot, or nil
// for any other directory. The restore stores the bootstrap configuration in the directory, because
// the flags do not describe it.
func restoredIdentity(cfg *config.Config, stamp *datadir.Identity) (*Identity, error) {
	bootstrap, err := backup.ReadBootstrap(cfg.DataDir)
	if bootstrap == nil || err != nil {
		return nil, err
	}
	switch {
	case bootstrap.Cluster.ID != uint64(stamp.ClusterID):
		return nil, fmt.Errorf("data directory %q was restored for cluster %x but belongs to cluster %x",
			cfg.DataDir, bootstrap.Cluster.ID, uint64(stamp.ClusterID))
	case bootstrap.SeparateWAL != (cfg.WALDir != ""):
		return nil, fmt.Errorf("data directory %q: --wal-dir must be given to both the restore and the member, or to neither",
			cfg.DataDir)
	}
	_, err = os.Lstat(filepath.Join(cfg.DataDir, RaftDir))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("look for the raft log: %w", err)
	}
	return &Identity{
		Cluster: bootstrap.Cluster.ID, Member: uint64(stamp.MemberID),
		Bootstrap: bootstrap.Cluster, Fresh: err != nil, Restored: true, Unverified: stamp.Name != cfg.Name,
	}, nil
}

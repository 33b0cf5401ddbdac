package server

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/kvd-io/kvd/backup/datadir"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/config"
)

// identity is who this process is.
type identity struct {
	cluster, member, incarnation uint64
	// birth is what the flags say of the cluster's beginning; nil where they no
	// longer say what the directory was stamped with, which is ordinary: members
	// and URLs change over the years.
	birth *clusterstate.Cluster
	// fresh: this is the first start of the directory. tookPart: its raft log was in use.
	fresh, tookPart bool
	// doubtful: neither the name nor the flags that describe the cluster are those of the
	// directory. See Member.recognize.
	doubtful bool
	// replica is this member's replica in the placement group if it joined a
	// running cluster, zero otherwise; peers are the members that it found there.
	replica uint64
	peers   []datadir.Peer
}

// identify finds out who this process is: by its directory or, if that is new,
// by the flags, which are then stamped into it. A process that joins a running
// cluster asks that.
func identify(ctx context.Context, cfg *config.Config, dir *datadir.Dir) (*identity, error) {
	incarnation, err := datadir.NewIncarnation()
	if err != nil {
		return nil, err
	}
	stamp := dir.Stamp()
	if stamp == nil || stamp.Left {
		first := firstIdentity
		if stamp != nil {
			first = func(ctx context.Context, cfg *config.Config) (*identity, *datadir.Stamp, error) {
				return comeBack(ctx, cfg, dir)
			}
		}
		id, s, err := first(ctx, cfg)
		if err != nil {
			return nil, err
		}
		id.incarnation, id.fresh = incarnation, true
		return id, dir.WriteStamp(*s)
	}
	if id, err := restoredIdentity(cfg, dir, stamp, incarnation); id != nil || err != nil {
		return id, err
	}
	id := &identity{cluster: uint64(stamp.ClusterID), member: uint64(stamp.MemberID), incarnation: incarnation, replica: stamp.Replica, peers: stamp.Peers}
	// A member that was renamed since may still have its first name in --initial-cluster.
	for _, name := range []string{cfg.Name, stamp.Name} {
		for _, birth := range birthsOf(ctx, cfg, name) {
			if birth.ID == id.cluster {
				id.birth = birth
				return id, nil
			}
		}
	}
	id.doubtful = stamp.Name != cfg.Name
	return id, nil
}

// birthsOf are the clusters that the flags may describe for a member of some name; none if they
// describe none that is being born.
func birthsOf(ctx context.Context, cfg *config.Config, name string) []*clusterstate.Cluster {
	named := *cfg
	named.Name = name
	b, err := named.Bootstrap(ctx)
	if err != nil || !b.New {
		return nil
	}
	births, err := birthsBy(cfg, b)
	if err != nil {
		return nil
	}
	return births
}

// birthsBy are the cluster that is being born and, if the first release read its token as another
// one, the cluster that members of that release take it for.
func birthsBy(cfg *config.Config, b *config.Bootstrap) ([]*clusterstate.Cluster, error) {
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

// firstIdentity is the identity of a fresh directory, and the stamp for it.
func firstIdentity(ctx context.Context, cfg *config.Config) (*identity, *datadir.Stamp, error) {
	if cfg.JoinsByItself() {
		return joinByItself(ctx, cfg)
	}
	b, err := cfg.Bootstrap(ctx)
	if err != nil {
		return nil, nil, err
	}
	var j *joined
	if b.New {
		j, err = joinIfRunning(ctx, cfg)
	} else {
		j, err = join(ctx, cfg, b)
	}
	switch {
	case err != nil:
		return nil, nil, err
	case j == nil || j.awaitsFounder():
		return bornIdentity(ctx, cfg, b, j)
	}
	id, stamp := j.identity(cfg.Name)
	return id, stamp, nil
}

// joinByItself is firstIdentity for a member of which the flags know no cluster but that at --join.
func joinByItself(ctx context.Context, cfg *config.Config) (*identity, *datadir.Stamp, error) {
	j, err := askToJoin(ctx, cfg)
	switch {
	case err != nil:
		return nil, nil, err
	case j.awaitsFounder():
		return nil, nil, j.errNotAsFounded()
	}
	id, stamp := j.identity(cfg.Name)
	return id, stamp, nil
}

// bornIdentity is the identity of a member that the cluster begins with. running is that cluster if
// it is known to have begun without this member, and else nil.
func bornIdentity(ctx context.Context, cfg *config.Config, b *config.Bootstrap, running *joined) (*identity, *datadir.Stamp, error) {
	births, err := birthsBy(cfg, b)
	if err != nil {
		return nil, nil, err
	}
	if running != nil {
		births = slices.DeleteFunc(births, func(birth *clusterstate.Cluster) bool { return birth.ID != running.id })
		if len(births) == 0 {
			return nil, nil, running.errNotAsFounded()
		}
	}
	birth := births[0]
	for _, possible := range births {
		expected, err := refuseReborn(ctx, cfg, possible.ID, possible.Member(cfg.Name).Id, peersOf(possible.Members))
		if err != nil {
			return nil, nil, err
		}
		if expected {
			birth = possible
			break
		}
	}
	me := birth.Member(cfg.Name)
	return &identity{cluster: birth.ID, member: me.Id, birth: birth},
		&datadir.Stamp{ClusterID: datadir.ID(birth.ID), MemberID: datadir.ID(me.Id), Name: cfg.Name}, nil
}

// identity is that of a member that was added to a running cluster, and the stamp for it.
func (j *joined) identity(name string) (*identity, *datadir.Stamp) {
	s := &datadir.Stamp{
		ClusterID: datadir.ID(j.id), MemberID: datadir.ID(j.me.Id), Name: name, Replica: j.me.Replica, Peers: peersOf(j.members),
		Level: j.level,
	}
	return &identity{cluster: j.id, member: j.me.Id, replica: j.me.Replica, peers: s.Peers}, s
}

// walDir is where the raft log's write-ahead log lies; empty for beside the log.
func walDir(cfg *config.Config) (string, error) {
	if cfg.WALDir == "" {
		return "", nil
	}
	dir, err := filepath.Abs(cfg.WALDir)
	if err != nil {
		return "", fmt.Errorf("--wal-dir: %w", err)
	}
	return dir, nil
}

func bornAs(birth *clusterstate.Cluster, id uint64) *kvdpb.Member {
	for _, member := range birth.Members {
		if member.Id == id {
			return member
		}
	}
	return nil
}

func sharesURL(a, b []string) bool {
	return slices.ContainsFunc(a, func(url string) bool { return slices.Contains(b, url) })
}

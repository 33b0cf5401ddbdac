package backup

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// survivorServer tells other members which replicas this member has.
type survivorServer struct {
	kvdpb.UnimplementedSurvivorsServer
	saver *Saver
}

// List implements kvdpb.SurvivorsServer.
func (s survivorServer) List(ctx context.Context, req *kvdpb.SurvivorsRequest) (*kvdpb.SurvivorsResponse, error) {
	cfg := &s.saver.cfg
	v := cfg.Cluster.View()
	resp := &kvdpb.SurvivorsResponse{StateIndex: v.Index}
	if v.Index > req.StateIndex {
		resp.Shards, resp.Auth = v.Map.Live(), v.Auth.Proto()
	}
	// Read the replicas' positions last, so that they cover everything that is reported here.
	if req.Transactions {
		resp.ResolvedRevision = cfg.Replicas.ResolvedRevision(ctx)
		commits, forgotten := cfg.Replicas.Ledger().Observe(func() {})
		resp.Commits, resp.ForgottenRevision = encodeCommits(commits), forgotten
	}
	for _, id := range slices.Sorted(maps.Keys(v.Map.All())) {
		r, ok := cfg.Replicas.Replica(id)
		if !ok || r.Phase() == shard.PhaseUnfed {
			continue
		}
		if d := r.Descriptor(); d != nil {
			resp.Replicas = append(resp.Replicas, s.describe(r, d))
		}
	}
	return resp, nil
}

func (s survivorServer) describe(r *shard.Replica, d *kvdpb.Descriptor) *kvdpb.SurvivingReplica {
	keys := storedKeys(d, r.Pending())
	out := &kvdpb.SurvivingReplica{Shard: r.Shard(), Generation: d.Generation, Keys: &kvdpb.KeySpan{Start: keys.Start, End: keys.End}}
	out.Applied, out.Revision = r.Applied()
	out.Corrupt = r.Store().Damage() != nil
	if term, index, err := s.saver.cfg.Replicas.LogEnd(r.Shard(), r.ID(), out.Applied); err == nil {
		out.LastTerm, out.LastIndex = term, index
	}
	return out
}

// openWholeLog pins a temporary copy of a replica that has applied the replica's whole log. It
// returns nil if the replica itself has done so.
func (s *Saver) openWholeLog(ctx context.Context, r *shard.Replica, w pinRequest) (*localSource, error) {
	if err := s.makeDir(); err != nil {
		return nil, err
	}
	tail, err := applyRaftTail(ctx, s.cfg.Replicas, r, s.cfg.Dir)
	if tail == nil {
		return nil, err
	}
	src, err := pinReplica(ctx, tail.Replica, w)
	if err != nil {
		return nil, errors.Join(err, tail.Close())
	}
	src.txns.commits, src.txns.forgotten = tail.Commits, tail.Forgotten
	src.release = sync.OnceFunc(func() {
		if err := tail.Close(); err != nil {
			s.cfg.Logger.Warn("could not remove the temporary copy of a replica", zap.Uint64("shard", w.shard), zap.Error(err))
		}
	})
	return src, nil
}

// storedKeys returns the keys in the store of a replica that has the descriptor d. child is the new
// shard of an unfinished split, or nil.
func storedKeys(d, child *kvdpb.Descriptor) keyspace.Span {
	return keyspace.Span{Start: d.GetStart(), End: cmp.Or(child, d).GetEnd()}
}

func spanOf(keys *kvdpb.KeySpan) keyspace.Span {
	return keyspace.Span{Start: keys.GetStart(), End: keys.GetEnd()}
}

// survivors holds the responses of the members, by member ID.
type survivors map[uint64]*kvdpb.SurvivorsResponse

// listSurvivors asks this member and the given members for their replicas. It omits the members
// that do not respond.
func (s *Saver) listSurvivors(ctx context.Context, members []uint64, req *kvdpb.SurvivorsRequest) survivors {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	all := survivors{}
	var mu sync.Mutex
	var wg sync.WaitGroup
	others := slices.DeleteFunc(slices.Clone(members), func(id uint64) bool { return id == s.cfg.Member })
	for _, id := range append(others, s.cfg.Member) {
		wg.Go(func() {
			resp, err := s.querySurvivor(ctx, id, req)
			if err != nil {
				s.cfg.Logger.Debug("a member did not list its replicas for a snapshot", zap.Uint64("member", id), zap.Error(err))
				return
			}
			mu.Lock()
			defer mu.Unlock()
			all[id] = resp
		})
	}
	wg.Wait()
	return all
}

func (s *Saver) querySurvivor(ctx context.Context, member uint64, req *kvdpb.SurvivorsRequest) (*kvdpb.SurvivorsResponse, error) {
	if member == s.cfg.Member {
		return survivorServer{saver: s}.List(ctx, req)
	}
	conn, err := s.cfg.Cluster.Conn(member)
	if err != nil {
		return nil, err
	}
	return kvdpb.NewSurvivorsClient(conn).List(ctx, req)
}

// newestState returns the response with the newest cluster state, or nil if no member has a newer
// state than the caller.
func (all survivors) newestState() (newest *kvdpb.SurvivorsResponse) {
	for _, resp := range all {
		if len(resp.Shards) > 0 && resp.StateIndex > newest.GetStateIndex() {
			newest = resp
		}
	}
	return newest
}

// survivingReplica is a replica on a member that has responded.
type survivingReplica struct {
	*kvdpb.SurvivingReplica
	member uint64
}

// byShard returns all replicas by shard. Those of the member self come first.
func (all survivors) byShard(self uint64) map[uint64][]survivingReplica {
	replicas := map[uint64][]survivingReplica{}
	others := slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(id uint64) bool { return id == self })
	for _, member := range append([]uint64{self}, others...) {
		for _, r := range all[member].GetReplicas() {
			replicas[r.Shard] = append(replicas[r.Shard], survivingReplica{r, member})
		}
	}
	return replicas
}

// bestReplica returns the replica with the newest data for the keys of d. All replicas that have
// applied the Raft index enough are equally good, and the first one wins. ok is false if no replica
// has all of the keys.
func bestReplica(d *kvdpb.Descriptor, replicas map[uint64][]survivingReplica, enough uint64) (best survivingReplica, ok bool) {
	covering := func(id uint64) []survivingReplica {
		return slices.DeleteFunc(slices.Clone(replicas[id]), func(r survivingReplica) bool { return !spanOf(r.Keys).ContainsSpan(shardstate.SpanOf(d)) })
	}
	candidates := covering(d.Shard)
	if i := slices.IndexFunc(candidates, func(r survivingReplica) bool { return r.Applied >= enough && !r.Corrupt }); i >= 0 {
		return candidates[i], true
	}
	if len(candidates) > 0 {
		return replication.Best(candidates, survivingReplica.log), true
	}
	// The survivors may not have started a shard that was just split off. Its parent then has the
	// keys. Each split raises the generation, so the highest one is closest to the shard.
	for _, id := range slices.Sorted(maps.Keys(replicas)) {
		if candidates = covering(id); len(candidates) == 0 {
			continue
		}
		if r := replication.Best(candidates, survivingReplica.log); !ok || r.Generation > best.Generation {
			best, ok = r, true
		}
	}
	return best, ok
}

func (r survivingReplica) log() replication.Log {
	last := max(r.LastIndex, r.Applied)
	return replication.Log{Last: last, Commit: r.Applied, Terms: map[uint64]uint64{last: r.LastTerm}, Corrupt: r.Corrupt}
}

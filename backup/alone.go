package backup

import (
	"context"
	"fmt"
	"strings"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/shard"
)

// aloneMark is appended to the version of a snapshot that was saved without a quorum. etcdctl
// prints the version. The suffix is semantic version build metadata, so programs still parse it.
const aloneMark = "+one-member-without-majority"

// pinOwn pins this member's own replicas at their applied state, for a save without a quorum. No
// shard is rolled back to a common revision, because this may be the only copy of its data. So, as
// after --force-new-cluster, the newest writes may be present in one shard and missing in another.
func (s *Saver) pinOwn(ctx context.Context) (*pinned, error) {
	ctx, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	view := s.cfg.Cluster.View()
	p := &pinned{revision: max(view.CompactRevision, 1), compact: view.CompactRevision, view: view, alone: true}
	live := p.view.Map.Live()
	p.wants, p.sources = make([]want, len(live)), make([]source, len(live))
	var missing []string
	var pins []*shard.Pinned
	for i, d := range live {
		r, ok := s.cfg.Replicas.Replica(d.Shard)
		if !ok {
			missing = append(missing, fmt.Sprint(d.Shard))
			continue
		}
		pin, err := r.Pin(ctx, 0, 0, 0)
		if err != nil {
			p.close()
			return nil, fmt.Errorf("pin shard %d: %w", d.Shard, err)
		}
		p.wants[i] = want{shard: d.Shard}
		p.sources[i] = &localSource{pin: pin}
		p.revision = max(p.revision, pin.LastRevision(), pin.CompactRevision())
		pins = append(pins, pin)
	}
	if len(missing) > 0 {
		p.close()
		return nil, status.Errorf(codes.FailedPrecondition,
			"kvd: snapshot: there is no majority, and this member has no data of %d of %d shards (%s): "+
				"save the snapshot from a member that has replicas of all shards",
			len(missing), len(live), strings.Join(missing, ", "))
	}
	for i, pin := range pins {
		p.wants[i].revision = p.revision
		p.sources[i] = &localSource{pin: pin, want: p.wants[i]}
	}
	if err := p.check(); err != nil {
		p.close()
		return nil, err
	}
	s.cfg.Logger.Warn("quorum is lost: saving a snapshot of this member's own replicas, which may be missing the latest writes",
		zap.Int64("revision", p.revision), zap.Int("shards", len(live)))
	return p, nil
}

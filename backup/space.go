package backup

import (
	"context"
	"math"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/backup/extsort"
	"github.com/kvd-io/kvd/internal/disk/scratch"
)

// spareSpace keeps temporary files out of the member's disk reserve. It is Config.SpareBytes.
type spareSpace func() int64

// Allow implements extsort.Space.
func (spare spareSpace) Allow(bytes int64) error {
	if spare == nil || bytes <= spare() {
		return nil
	}
	return noSpaceError{}
}

// noSpaceError is scratch.ErrNoSpace with advice and a gRPC code.
type noSpaceError struct{}

func (noSpaceError) Error() string {
	return "kvd: not enough disk space on this member to sort a snapshot without reaching its disk reserve. " +
		"Use a member with more free space, or the continuous backup (`kvctl backup start`), " +
		"which sorts nothing on disk if the setting backup-format is compressed"
}

func (noSpaceError) Unwrap() error { return scratch.ErrNoSpace }

// GRPCStatus returns the status that a client receives.
func (e noSpaceError) GRPCStatus() *status.Status {
	return status.New(codes.FailedPrecondition, e.Error())
}

// checkSpace rejects a snapshot before anything is written if the current versions in this member's
// own replicas clearly do not fit. Their size is an estimate, so only half of it counts.
func (s *Saver) checkSpace(ctx context.Context, p *pinned) error {
	limit := max(s.cfg.SpareBytes(), extsort.DefaultBytes)
	var size int64
	// Load leaves out old versions only above the given size, because that requires a sample.
	for _, sampleAbove := range []int64{math.MaxInt64, 0} {
		size = 0
		for _, w := range p.requests {
			if r, ok := s.cfg.Replicas.Replica(w.shard); ok {
				if load, err := r.Load(ctx, sampleAbove); err == nil {
					size += load.Bytes / 2
				}
			}
		}
		if size <= limit {
			return nil
		}
	}
	return spareSpace(s.cfg.SpareBytes).Allow(size)
}

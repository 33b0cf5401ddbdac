package shard

import (
	"context"
	"fmt"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// leftShard and rightShard are neighbors.
func leftShard() *kvdpb.Descriptor {
	return &kvdpb.Descriptor{Shard: fakeShard, Start: keyspace.Min(), End: keyspace.User([]byte("m")), Generation: 1}
}

func rightShard() *kvdpb.Descriptor {
	return &kvdpb.Descriptor{Shard: fakeShard + 1, Start: keyspace.User([]byte("m")), End: keyspace.Max(), Generation: 1}
}

// init registers the test script commands for merges. Each command runs one step of the given merge
// attempt on the given node. The script waits for the step, unless the command has a "name"
// argument.
func init() {
	step := func(f func(ctx context.Context, s *story, left, right *Replica, attempt uint64) error) func(*story) string {
		return func(s *story) string {
			attempt, n := uint64(1), 1
			s.scan("attempt", &attempt)
			s.scan("node", &n)
			left, right := s.g.nodes[n-1].replica, s.right.g.nodes[n-1].replica
			run := func(ctx context.Context) string {
				if err := f(ctx, s, left, right, attempt); err != nil {
					return "error: " + err.Error() + "\n"
				}
				return "done\n"
			}
			s.seq.set(func() { s.seq.mu.probes = 0 })
			if !s.d.HasArg("name") {
				ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
				defer cancel()
				return run(ctx)
			}
			r, ctx := s.begin()
			go func() { r.done <- run(ctx) }()
			return ""
		}
	}
	for name, f := range map[string]func(context.Context, *story, *Replica, *Replica, uint64) error{
		"absorb-begin": func(ctx context.Context, _ *story, left, _ *Replica, attempt uint64) error {
			return left.AbsorbBegin(ctx, attempt, 2, rightShard())
		},
		"freeze": func(ctx context.Context, _ *story, _, right *Replica, attempt uint64) error {
			return right.Freeze(ctx, attempt, fakeShard, rightShard())
		},
		"copy-ahead": func(ctx context.Context, s *story, left, right *Replica, attempt uint64) error {
			limit, chunks := int64(1<<20), 1<<20
			s.scan("limit", &limit)
			s.scan("chunks", &chunks)
			return left.CopyAhead(ctx, right, attempt, limit, func() bool {
				chunks--
				return chunks >= 0
			})
		},
		"copy": func(ctx context.Context, s *story, left, right *Replica, attempt uint64) error {
			limit := int64(1 << 20)
			s.scan("limit", &limit)
			return left.CopyFrom(ctx, right, attempt, limit)
		},
		"surrender": func(ctx context.Context, _ *story, _, right *Replica, attempt uint64) error {
			return right.Surrender(ctx, attempt)
		},
		"absorb": func(ctx context.Context, _ *story, left, right *Replica, attempt uint64) error {
			return left.Absorb(ctx, attempt)
		},
		"unfreeze": func(ctx context.Context, _ *story, _, right *Replica, attempt uint64) error {
			return right.Unfreeze(ctx, attempt)
		},
		"discard": func(ctx context.Context, _ *story, left, _ *Replica, attempt uint64) error {
			return left.Discard(ctx, attempt)
		},
	} {
		storyCommands[name] = step(f)
	}
	storyCommands["compact"] = func(s *story) string {
		ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
		defer cancel()
		var rev int64
		s.d.ScanArgs(s.t, "rev", &rev)
		if err := s.node().replica.Compact(ctx, rev); err != nil {
			return "error: " + err.Error() + "\n"
		}
		return ""
	}
	storyCommands["merge-state"] = func(s *story) string {
		n := s.node()
		return fmt.Sprintf("left: %s\nright: %s\n", describeMergeState(n.replica), describeMergeState(s.right.g.nodes[n.index].replica))
	}
}

func describeMergeState(r *Replica) string {
	m := r.Merge()
	out := fmt.Sprintf("%v", shardstate.SpanOf(r.Descriptor()))
	if m.Over != 0 {
		out += fmt.Sprintf(", over %d", m.Over)
	}
	if m.Absorbing != 0 {
		out += fmt.Sprintf(", absorbing %d", m.Absorbing)
	}
	if m.Ready {
		out += ", ready"
	}
	if m.Sealed {
		out += ", sealed"
	}
	if m.Frozen != 0 {
		out += fmt.Sprintf(", frozen %d", m.Frozen)
	}
	if m.Surrendered {
		out += ", surrendered"
	}
	return out + ", " + string(r.Phase())
}

// describeMerge formats a merge command.
func describeMerge(c *kvdpb.ShardCommand) string {
	switch k := c.GetCommand().(type) {
	case *kvdpb.ShardCommand_Freeze:
		return fmt.Sprintf("freeze attempt=%d epoch=%d", k.Freeze.Attempt, k.Freeze.Epoch)
	case *kvdpb.ShardCommand_Unfreeze:
		return fmt.Sprintf("unfreeze attempt=%d", k.Unfreeze.Attempt)
	case *kvdpb.ShardCommand_Surrender:
		return fmt.Sprintf("surrender attempt=%d epoch=%d", k.Surrender.Attempt, k.Surrender.Epoch)
	case *kvdpb.ShardCommand_AbsorbBegin:
		return fmt.Sprintf("absorb begin attempt=%d", k.AbsorbBegin.Attempt)
	case *kvdpb.ShardCommand_AbsorbChunk:
		x := k.AbsorbChunk
		out := fmt.Sprintf("absorb chunk attempt=%d pass=%d index=%d, %d versions, %d leases", x.Attempt, x.Pass, x.Index, len(x.Versions), len(x.Leases))
		if x.GoesOn != nil {
			out += fmt.Sprintf(", goes on from revision %d", x.GoesOn.Revision)
		}
		if x.Mark != nil {
			out += fmt.Sprintf(", marked at revision %d", x.Mark.Revision)
			if x.Mark.Ready {
				out += ", ready"
			}
		}
		if x.Seal != nil {
			out += fmt.Sprintf(", sealed at revision %d", x.Seal.Revision)
		}
		return out
	case *kvdpb.ShardCommand_AbsorbDiscard:
		return fmt.Sprintf("absorb discard attempt=%d", k.AbsorbDiscard.Attempt)
	case *kvdpb.ShardCommand_Absorb:
		return fmt.Sprintf("absorb attempt=%d epoch=%d seq=%d", k.Absorb.Attempt, k.Absorb.Epoch, k.Absorb.Seq)
	}
	return ""
}

package placement

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// dating runs a test on three members that record timestamps. Member 1 is the sequencer, and the
// clock is at a whole second.
func dating(t *testing.T, run func(t *testing.T, c *cluster, ctx context.Context)) {
	bubble(t, 3, func(t *testing.T, c *cluster, ctx context.Context) {
		c.log.lead(1)
		c.current(ctx, 1)
		time.Sleep(time.Until(time.Now().Truncate(time.Second).Add(3 * time.Second)))
		run(t, c, ctx)
	})
}

func requireRevisionAt(t *testing.T, n *Node, at time.Time, want int64) {
	t.Helper()
	found := n.View().At(at.UnixMilli(), time.Now().UnixMilli())
	require.Len(t, found, 1)
	require.Equal(t, want, found[0].Revision, "at %s", at)
}

func TestWholeSecondSelectsExactlyTheRevisionsAssignedBeforeIt(t *testing.T) {
	dating(t, func(t *testing.T, c *cluster, ctx context.Context) {
		time.Sleep(10 * time.Millisecond)
		before := map[time.Time]int64{}
		for range 40 {
			revision := c.allocate(ctx, 1, 1)
			before[time.Now().Truncate(time.Second).Add(time.Second)] = revision
			time.Sleep(130 * time.Millisecond)
		}
		time.Sleep(2 * time.Second)
		for at, want := range before {
			requireRevisionAt(t, c.node(2), at, want)
		}
	})
}

func TestRevisionKeepsItsTimeIfTheSequencerCannotRecordItInTime(t *testing.T) {
	for name, resume := range map[string]func(c *cluster){
		"the sequencer continues": func(c *cluster) { c.isolate(1, false) },
		"a successor asks it": func(c *cluster) {
			synctest.Wait()
			c.node(2).cfg.Conn = func(to uint64) (grpc.ClientConnInterface, error) {
				return testutil.ConnFunc(func(ctx context.Context, req any) (proto.Message, error) {
					if req, ok := req.(*kvdpb.LastWriteRequest); ok {
						return c.node(to).Service().LastWrite(ctx, req)
					}
					return nil, errFake
				}), nil
			}
			c.log.lead(2)
		},
	} {
		t.Run(name, func(t *testing.T) {
			dating(t, func(t *testing.T, c *cluster, ctx context.Context) {
				second := time.Now()
				time.Sleep(300 * time.Millisecond)
				revision := c.allocate(ctx, 1, 1)
				c.isolate(1, true)
				time.Sleep(10 * time.Second)
				resume(c)
				time.Sleep(10 * time.Second)
				requireRevisionAt(t, c.node(2), second, revision-1)
				requireRevisionAt(t, c.node(2), second.Add(time.Second), revision)
			})
		})
	}
}

package eventlog

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func testConfig(t *testing.T) Config {
	return Config{Member: 1, Path: filepath.Join(t.TempDir(), "events"), Keep: 3, Share: func([]*kvdpb.ClusterEvent) {}, Logger: zap.NewNop()}
}

func record(l *Log, texts ...string) {
	for _, text := range texts {
		l.Record(&kvdpb.ClusterEvent{Kind: kvdpb.ClusterEvent_SHARD, Message: text})
		synctest.Wait()
	}
}

func messages(events []*kvdpb.ClusterEvent) (texts []string) {
	for _, e := range events {
		texts = append(texts, e.Message)
	}
	return texts
}

func TestRoutineEventsAreBoundedAndDoNotDisplaceAlarms(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := testConfig(t)
		l := Open(cfg)
		require.NoFileExists(t, cfg.Path)
		l.Record(&kvdpb.ClusterEvent{Kind: kvdpb.ClusterEvent_ALARM, Message: "alarm"})
		for i := range 40 {
			record(l, fmt.Sprint(i))
		}
		require.Equal(t, []string{"alarm", "37", "38", "39"}, messages(Open(cfg).all()))
		content, err := os.ReadFile(cfg.Path)
		require.NoError(t, err)
		require.Less(t, bytes.Count(content, []byte("\n")), 4*cfg.Keep)

		require.NoError(t, os.Remove(cfg.Path))
		l.Merge(append(l.all(), &kvdpb.ClusterEvent{UnixMicros: 1}))
		require.NoError(t, l.Close(t.Context()))
		require.NoFileExists(t, cfg.Path, "known and outdated events cause no write")
	})
}

func TestPartialLineDoesNotAffectOtherEvents(t *testing.T) {
	for cut, want := range map[int64][]string{1: {"a", "b", "c"}, 9: {"a", "c"}} {
		synctest.Test(t, func(t *testing.T) {
			cfg := testConfig(t)
			record(Open(cfg), "a", "b")
			info, err := os.Stat(cfg.Path)
			require.NoError(t, err)
			require.NoError(t, os.Truncate(cfg.Path, info.Size()-cut))
			time.Sleep(time.Second)
			record(Open(cfg), "c")
			require.Equal(t, want, messages(Open(cfg).all()))
		})
	}
}

func TestEventsAreSavedOnceTheDiskWorksAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := testConfig(t)
		l := Open(cfg)
		require.NoError(t, os.Mkdir(cfg.Path, 0o700))
		record(l, "a")
		require.NoError(t, os.Remove(cfg.Path))
		record(l, "b")
		require.Equal(t, []string{"a", "b"}, messages(Open(cfg).all()))
	})
}

func TestStalledPeerDelaysNeitherRecordingNorSaving(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := testConfig(t)
		sent := make(chan []*kvdpb.ClusterEvent)
		cfg.Share = func(events []*kvdpb.ClusterEvent) { sent <- events }
		l := Open(cfg)
		record(l, "a", "b", "c", "d", "e")
		require.Equal(t, []string{"c", "d", "e"}, messages(Open(cfg).all()))
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, l.Close(ctx), context.DeadlineExceeded)
		require.Equal(t, []string{"a", "c", "d", "e"}, messages(slices.Concat(<-sent, <-sent)))
	})
}

func TestEventsFromAWrongClockDoNotBlockNewOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := Open(testConfig(t))
		for id := range uint64(3) {
			l.Merge([]*kvdpb.ClusterEvent{{Id: id, UnixMicros: time.Now().AddDate(1, 0, 0).UnixMicro(), Message: "future"}})
		}
		record(l, "a", "b")
		require.Equal(t, []string{"a", "b", "future"}, messages(l.all()))
	})
}

func TestRecurringFailureIsRecordedOncePerHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := Open(testConfig(t))
		for range 90 {
			l.Record(Finished("split", "large", errors.New("no space")))
			time.Sleep(time.Minute)
		}
		require.Len(t, l.all(), 2)
		l.Record(Finished("split", "large", nil))
		l.Record(Finished("split", "large", context.DeadlineExceeded))
		for i, want := range []kvdpb.ClusterEvent_Result{kvdpb.ClusterEvent_FAILED, kvdpb.ClusterEvent_DONE, kvdpb.ClusterEvent_TIMED_OUT} {
			require.Equal(t, want, l.all()[i].Result)
		}
		require.NoError(t, l.Close(t.Context()))
	})
}

func TestFailureAfterATimeoutIsRecordedOnce(t *testing.T) {
	l := Open(testConfig(t))
	for range 3 {
		l.Record(Finished("move", "uneven", context.DeadlineExceeded))
		l.Record(Finished("move", "uneven", errors.New("no space")))
	}
	require.Len(t, l.all(), 2)
	require.Equal(t, kvdpb.ClusterEvent_FAILED, l.all()[1].Result)
	require.NoError(t, l.Close(t.Context()))
}

func TestOversizedEventsFitIntoALineAndAResponse(t *testing.T) {
	for _, character := range []string{"\x00", "é", "a\xff"} {
		l, text := Open(testConfig(t)), strings.Repeat(character, 5000)
		l.Record(Decision(text, text, errors.New(text), slices.Repeat([]uint64{math.MaxUint64}, 1000)...))
		require.NoError(t, l.Close(t.Context()))
		line, err := encode(l.all())
		require.NoError(t, err)
		require.Less(t, len(line), maxLineBytes)
		require.Less(t, proto.Size(&kvdpb.EventListResponse{Events: slices.Repeat(l.all(), MaxListed)}), 4<<20)
	}
}

func TestSelectFiltersAndRemovesCopies(t *testing.T) {
	events := []*kvdpb.ClusterEvent{
		{UnixMicros: 1, Message: "a", Warning: true}, {UnixMicros: 2, Message: "b", Shards: []uint64{4, 5}},
		{UnixMicros: 2, Id: 1, Message: "c", Kind: kvdpb.ClusterEvent_ALARM}, {UnixMicros: 3, Message: "d"},
	}
	for want, req := range map[string]*kvdpb.EventListRequest{
		"dcba": {Limit: 4}, "d": {Limit: 1}, "cb": {Limit: 4, SinceUnixMicros: 2, UntilUnixMicros: 2}, "b": {Limit: 4, Shard: 5},
		"a": {Limit: 1, OnlyWarnings: true}, "c": {Limit: 4, Kinds: []kvdpb.ClusterEvent_Kind{kvdpb.ClusterEvent_ALARM}},
	} {
		resp := Select(slices.Concat(events, events), req)
		require.Equal(t, want, strings.Join(messages(resp.Events), ""))
		require.Equal(t, want == "d", resp.More)
	}
}

func TestRepeatedEventDoesNotDisplaceOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := testConfig(t)
		cfg.Keep = 2 * maxRepeats
		l := Open(cfg)
		record(l, "cause", "crash")
		first := l.all()
		record(l, slices.Repeat([]string{"crash"}, cfg.Keep)...)
		require.Len(t, l.all(), 1+maxRepeats)
		require.Equal(t, first, l.all()[:2])
	})
}

func TestNewMemberReplacesALeftoverFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := testConfig(t)
		record(Open(cfg), "old cluster")
		fresh := cfg
		fresh.Discard = true
		record(Open(fresh), "new cluster")
		require.Equal(t, []string{"new cluster"}, messages(Open(cfg).all()))
	})
}

func TestRestartLoopKeepsTheErrorThatBeganIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := testConfig(t)
		cfg.Keep = 1000
		l := Open(cfg)
		shutDown := func(cause string) {
			l.Record(&kvdpb.ClusterEvent{Message: "m1 is shutting down", Running: new(false), Error: cause})
		}
		shutDown("")
		shutDown("disk error")
		for range 2 * maxRepeats {
			shutDown("port in use")
		}
		require.Len(t, l.all(), maxRepeats)
		require.Equal(t, "disk error", l.all()[1].Error)

		for i := range 2 * maxRepeats {
			shutDown(fmt.Sprint("error ", i))
		}
		shutDown("last")
		shutDown("last")
		require.Len(t, l.all(), maxRepeats, "errors that keep changing cannot fill the log")
		require.Equal(t, l.last, l.all()[maxRepeats-1].UnixMicros, "the newest event is always kept")
		require.NoError(t, l.Close(t.Context()))
	})
}

func TestJoinedErrorsStayOnOneLine(t *testing.T) {
	require.Equal(t, "a; b", Decision("split", "large", errors.Join(errors.New("a"), errors.New("b"))).Error)
}

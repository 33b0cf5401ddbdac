package logging

import (
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/kvd-io/kvd/internal/reqctx"
)

// output is a fake log output. It calls the function before, if set, ahead of each write.
type output struct {
	before func() error
	lines  []string
}

func (o *output) Write(b []byte) (int, error) {
	if o.before != nil {
		if err := o.before(); err != nil {
			return 0, err
		}
	}
	o.lines = append(o.lines, strings.TrimSpace(string(b)))
	return len(b), nil
}

func (*output) Sync() error { return nil }

func hung() (_ *output, resume func()) {
	resumed := make(chan struct{})
	return &output{before: func() error { <-resumed; return nil }}, func() { close(resumed) }
}

func newLogger(outputs ...zapcore.WriteSyncer) *zap.Logger {
	return NewLogger(zapcore.NewConsoleEncoder(zapcore.EncoderConfig{MessageKey: "msg"}), zap.InfoLevel, outputs...)
}

var kibibyte = strings.Repeat("x", 1023)

func TestHungOutputDoesNotBlockLogging(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 3 * maxBytes >> 10
		stuck, resume := hung()
		healthy, began, before := &output{}, time.Now(), Dropped()
		log := newLogger(stuck, healthy)
		log.Info("first")
		log.Info(reqctx.AuditMessage)
		for range n {
			log.Info(kibibyte)
		}
		log.Info("last")
		require.Equal(t, waitBudget, time.Since(began))
		require.Len(t, healthy.lines, n+3, "a healthy output has every line without a sync")
		require.EqualValues(t, n-maxBytes>>10+1, Dropped()-before)
		require.ErrorIs(t, log.Sync(), errBlocked)

		resume()
		require.NoError(t, log.Sync())
		dropped := int(Dropped() - before)
		require.Len(t, stuck.lines, n+4-dropped)
		require.Contains(t, stuck.lines[1], fmt.Sprintf(`"lines": %d`, dropped))
		require.Equal(t, reqctx.AuditMessage, stuck.lines[2])
		require.Equal(t, "last", stuck.lines[len(stuck.lines)-1])
	})
}

func TestPanicMessageIsWrittenEvenIfLogOutputIsSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := &output{before: func() error { <-time.After(20 * time.Millisecond); return nil }}
		log, began := newLogger(slow), time.Now()
		for range 1000 {
			log.Info(kibibyte)
		}
		require.Equal(t, waitBudget, time.Since(began))
		require.Panics(t, func() { log.Panic("last") })
		require.Equal(t, "last", slow.lines[len(slow.lines)-1])
	})
}

func TestOnlyAuditLinesBlockWhenLogQueueIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 2 * maxBytes >> 10
		stuck, resume := hung()
		log := newLogger(stuck)
		log.Info("first")
		var logged atomic.Int64
		go func() {
			for range n {
				log.Info(reqctx.AuditMessage, zap.String("target", kibibyte))
				logged.Add(1)
			}
		}()
		synctest.Wait()
		require.InDelta(t, n/2, logged.Load(), n/20)
		log.Info("does not wait")
		resume()
		synctest.Wait()
		require.Len(t, stuck.lines, n+2)
	})
}

func TestFailedLogWritesAreReportedAsDroppedLines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		full, healthy := &output{before: func() error { return syscall.ENOSPC }}, &output{}
		log := newLogger(full, healthy)
		log.Info("lost")
		require.Contains(t, healthy.lines[1], syscall.ENOSPC.Error())
		full.before = nil
		log.Info("written")
		require.Len(t, full.lines, 2)
		require.Contains(t, full.lines[0], "dropped log lines")
	})
}

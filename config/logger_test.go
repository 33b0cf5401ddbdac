package config

import (
	"bytes"
	"encoding/json"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/coreos/go-systemd/v22/journal"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"github.com/kvd-io/kvd/internal/reqctx"
)

func TestAuditLinesAreNotSampled(t *testing.T) {
	core, logs := observer.New(zap.InfoLevel)
	logger := zap.New(sample(core), zap.WithClock(stoppedClock{zapcore.DefaultClock})).With(zap.String("tenant", "a"))
	for range 300 {
		logger.Warn(reqctx.AuditMessage)
		logger.Warn("other")
	}
	require.Equal(t, 300, logs.FilterMessage(reqctx.AuditMessage).FilterField(zap.String("tenant", "a")).Len())
	require.Equal(t, 102, logs.FilterMessage("other").Len())
}

type stoppedClock struct{ zapcore.Clock }

func (stoppedClock) Now() time.Time { return time.Unix(1, 0) }

func TestLoggerUsesEtcdFieldNames(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log")
	cfg := parse(t, "--log-outputs="+path, "--log-level=warn")
	logger, level, err := cfg.NewLogger()
	require.NoError(t, err)
	logger.Info("not this")
	logger.Warn("but this", zap.Int("n", 3))
	level.SetLevel(zapcore.InfoLevel)
	logger.Info("and this")
	require.NoError(t, logger.Sync())
	written, err := os.ReadFile(path)
	require.NoError(t, err)
	lines := bytes.Split(bytes.TrimSpace(written), []byte("\n"))
	require.Len(t, lines, 2)
	var line map[string]any
	require.NoError(t, json.Unmarshal(lines[0], &line))
	require.Equal(t, "warn", line["level"])
	require.Equal(t, "but this", line["msg"])
	require.EqualValues(t, 3, line["n"])
	require.Contains(t, line, "ts")
	require.Contains(t, line["caller"], "config/logger_test.go:")
}

func TestLoggerReportsUnwritableOutput(t *testing.T) {
	cfg := parse(t, "--log-outputs="+filepath.Join(t.TempDir(), "no", "such", "directory"))
	_, _, err := cfg.NewLogger()
	require.ErrorContains(t, err, "opening the log")
}

// fakeJournal replaces journald for one test.
func fakeJournal(t *testing.T, enabled bool, send func(string, journal.Priority, map[string]string) error) {
	oldEnabled, oldSend := journalEnabled, sendToJournal
	t.Cleanup(func() { journalEnabled, sendToJournal = oldEnabled, oldSend })
	journalEnabled, sendToJournal = func() bool { return enabled }, send
}

func TestLoggerWritesJournaldEntries(t *testing.T) {
	cfg := parse(t, "--log-outputs=systemd/journal")
	fakeJournal(t, false, nil)
	_, _, err := cfg.NewLogger()
	require.ErrorContains(t, err, "cannot connect to journald")

	type entry struct {
		message  string
		priority journal.Priority
		fields   map[string]string
	}
	entries := make(chan entry, 1)
	fakeJournal(t, true, func(message string, priority journal.Priority, fields map[string]string) error {
		entries <- entry{message, priority, fields}
		return nil
	})
	logger, _, err := cfg.NewLogger()
	require.NoError(t, err)
	logger.Error("it\nbroke")
	got := <-entries
	require.Equal(t, journal.PriErr, got.priority)
	require.Equal(t, "kvd", got.fields["SYSLOG_IDENTIFIER"])
	require.Contains(t, got.fields["CODE_FILE"], "config/logger_test.go:")
	var line map[string]any
	require.NoError(t, json.Unmarshal([]byte(got.message), &line))
	require.Equal(t, "it\nbroke", line["msg"])
}

func TestJournalWriterFallsBackWithoutJournald(t *testing.T) {
	fakeJournal(t, true, func(string, journal.Priority, map[string]string) error { return net.ErrClosed })
	var fallback bytes.Buffer
	writer := journalWriter{&fallback}
	for _, line := range []string{"{\"level\":\"info\"}\n", "not JSON\n"} {
		n, err := writer.Write([]byte(line))
		require.NoError(t, err)
		require.Equal(t, len(line), n)
	}
	require.Equal(t, "{\"level\":\"info\"}\nnot JSON\n", fallback.String())
}

package config

import (
	"encoding/json"
	"io"
	"strings"

	"github.com/coreos/go-systemd/v22/journal"
	"go.uber.org/zap/zapcore"
)

// journalEnabled and sendToJournal reach journald's socket. Tests replace them.
var journalEnabled, sendToJournal = journal.Enabled, journal.Send

// journalPriority maps the level of a log line to journald's priority.
var journalPriority = map[zapcore.Level]journal.Priority{
	zapcore.DebugLevel:  journal.PriDebug,
	zapcore.InfoLevel:   journal.PriInfo,
	zapcore.WarnLevel:   journal.PriWarning,
	zapcore.ErrorLevel:  journal.PriErr,
	zapcore.DPanicLevel: journal.PriCrit,
	zapcore.PanicLevel:  journal.PriCrit,
	zapcore.FatalLevel:  journal.PriCrit,
}

// journalWriter sends each JSON log line to journald as one entry. It writes the line to fallback
// if that fails, for example while journald restarts.
type journalWriter struct{ fallback io.Writer }

func (w journalWriter) Write(line []byte) (int, error) {
	var head struct {
		Level  zapcore.Level `json:"level"`
		Caller string        `json:"caller"`
	}
	if err := json.Unmarshal(line, &head); err != nil {
		return w.fallback.Write(line)
	}
	fields := map[string]string{"SYSLOG_IDENTIFIER": "kvd", "CODE_FILE": head.Caller}
	if err := sendToJournal(strings.TrimRight(string(line), "\n"), journalPriority[head.Level], fields); err != nil {
		return w.fallback.Write(line)
	}
	return len(line), nil
}

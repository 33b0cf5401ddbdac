package config

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/journal"
	"go.etcd.io/etcd/client/pkg/v3/logutil"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"gopkg.in/natefinch/lumberjack.v2"

	"github.com/kvd-io/kvd/internal/logging"
	"github.com/kvd-io/kvd/internal/reqctx"
)

const journalOutput = "systemd/journal"

// level parses the log level. It accepts every spelling that zap does, such as INFO or Warning.
func (c *Config) level() (zapcore.Level, error) {
	level, err := zapcore.ParseLevel(c.LogLevel)
	if err != nil {
		return 0, fmt.Errorf("unknown log level %q, must be one of [debug info warn error dpanic panic fatal]", c.LogLevel)
	}
	return level, nil
}

// format parses the log format.
func (c *Config) format() (string, error) {
	switch format := strings.ToLower(c.LogFormat); format {
	case "":
		return "json", nil
	case "json", "console":
		return format, nil
	}
	return "", fmt.Errorf("unknown log format: %s, supported values json, console", c.LogFormat)
}

func (c *Config) checkOutputs() error {
	if len(c.LogOutputs) > 1 && slices.Contains(c.LogOutputs, "default") {
		return fmt.Errorf("multi logoutput for %q is not supported yet", "default")
	}
	if len(c.LogOutputs) > 1 && slices.Contains(c.LogOutputs, journalOutput) {
		return fmt.Errorf("running with systemd/journal but other '--log-outputs' values (%q) are configured", c.LogOutputs)
	}
	return nil
}

// NewLogger creates the member's logger, which uses etcd's field names: level, ts, caller, msg. The
// returned level can be changed at run time. A blocked output does not block the logger. Call Sync
// before the process exits.
func (c *Config) NewLogger() (*zap.Logger, zap.AtomicLevel, error) {
	level, err := c.level()
	if err != nil {
		return nil, zap.AtomicLevel{}, err
	}
	format, err := c.format()
	if err != nil {
		return nil, zap.AtomicLevel{}, err
	}
	adjustable := zap.NewAtomicLevelAt(level)
	keys := logutil.DefaultZapLoggerConfig.EncoderConfig
	encoder := zapcore.NewJSONEncoder(keys)
	if slices.Contains(c.LogOutputs, journalOutput) {
		if !journalEnabled() {
			return nil, adjustable, errors.New("opening the journal: cannot connect to journald: set --log-outputs to stderr or a file")
		}
		// Always use the JSON encoder for journald, because the journal writer parses each line to
		// find its priority.
		return logging.NewLogger(encoder, adjustable, zapcore.AddSync(journalWriter{os.Stderr})).WithOptions(zap.AddCaller()), adjustable, nil
	}
	if format == "console" {
		encoder = zapcore.NewConsoleEncoder(keys)
	}
	outputs, err := c.openLogOutputs()
	if err != nil {
		return nil, adjustable, err
	}
	logger := logging.NewLogger(encoder, adjustable, outputs...)
	return logger.WithOptions(zap.WrapCore(sample), zap.AddCaller(), zap.AddStacktrace(zapcore.ErrorLevel)), adjustable, nil
}

// openLogOutputs opens the outputs other than the journal. They stay open until the process exits.
func (c *Config) openLogOutputs() (outputs []zapcore.WriteSyncer, err error) {
	var closers []func()
	paths := slices.Clone(c.LogOutputs)
	if i := slices.Index(paths, "default"); i >= 0 {
		paths[i] = "stderr"
	}
	if c.enableLogRotation {
		rotated, err := c.rotation()
		if err != nil {
			return nil, err
		}
		// Open the file now, so that a wrong path fails the start.
		if _, err := rotated.Write(nil); err != nil {
			return nil, fmt.Errorf("opening the log: %w", err)
		}
		outputs, closers = append(outputs, zapcore.AddSync(rotated)), append(closers, func() { _ = rotated.Close() })
		paths = slices.DeleteFunc(paths, func(path string) bool { return path == rotated.Filename })
	}
	for _, path := range logutil.MergeOutputPaths(zap.Config{OutputPaths: paths}).OutputPaths {
		output, closeOutput, err := zap.Open(path)
		if err != nil {
			for _, closeOpened := range closers {
				closeOpened()
			}
			return nil, fmt.Errorf("opening the log: %w", err)
		}
		outputs, closers = append(outputs, output), append(closers, closeOutput)
	}
	return outputs, nil
}

// sample rate-limits repeated log lines as etcd does. Audit log lines are never dropped.
func sample(core zapcore.Core) zapcore.Core {
	rate := logutil.DefaultZapLoggerConfig.Sampling
	return sampledCore{zapcore.NewSamplerWithOptions(core, time.Second, rate.Initial, rate.Thereafter)}
}

type sampledCore struct{ zapcore.Core }

// With implements zapcore.Core.
func (c sampledCore) With(fields []zapcore.Field) zapcore.Core {
	return sampledCore{c.Core.With(fields)}
}

// Check implements zapcore.Core. zap's sampler drops lines only in Check, never in Write.
func (c sampledCore) Check(entry zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if entry.Message == reqctx.AuditMessage && c.Enabled(entry.Level) {
		return checked.AddCore(entry, c.Core)
	}
	return c.Core.Check(entry, checked)
}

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

// ErrRotationNeedsOneFile means that log rotation is enabled without exactly one log file. The
// message is etcd's.
var ErrRotationNeedsOneFile = errors.New("--log-outputs requires a single file path when --log-rotate-config-json is defined")

// rotatedFile returns the log file to rotate, which must be the only file among the log outputs.
func (c *Config) rotatedFile() (string, error) {
	var files []string
	for _, output := range c.LogOutputs {
		if !slices.Contains([]string{"default", "stderr", "stdout", journalOutput}, output) {
			files = append(files, output)
		}
	}
	if len(files) != 1 {
		return "", ErrRotationNeedsOneFile
	}
	return files[0], nil
}

// rotation parses --log-rotation-config-json, using etcd's error messages.
func (c *Config) rotation() (*lumberjack.Logger, error) {
	file, err := c.rotatedFile()
	if err != nil {
		return nil, err
	}
	rotated := &lumberjack.Logger{}
	var wrongType *json.UnmarshalTypeError
	switch err := json.Unmarshal([]byte(c.logRotation), rotated); {
	case errors.As(err, &wrongType):
		return nil, fmt.Errorf("invalid log rotation config: %w", err)
	case err != nil:
		return nil, fmt.Errorf("improperly formatted log rotation config: %w", err)
	case rotated.MaxSize < 0 || rotated.MaxAge < 0 || rotated.MaxBackups < 0:
		return nil, errors.New("invalid log rotation config: maxsize, maxage and maxbackups must not be negative")
	}
	rotated.Filename = file
	return rotated, nil
}

// rotationKeys are the valid keys of --log-rotation-config-json.
var rotationKeys = []string{"filename", "maxsize", "maxage", "maxbackups", "localtime", "compress"}

// warnOfRotation warns about unknown keys in --log-rotation-config-json.
func (c *Config) warnOfRotation() {
	var keys map[string]json.RawMessage
	if !c.enableLogRotation || json.Unmarshal([]byte(c.logRotation), &keys) != nil {
		return // Validate reports invalid JSON
	}
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		if !slices.Contains(rotationKeys, strings.ToLower(key)) {
			near, _ := nearest(key, slices.Values(rotationKeys))
			c.warn("log-rotation-config-json", fmt.Sprintf("unknown key %q: did you mean %s?", key, near))
		}
	}
}

package logging

import (
	"bytes"
	"errors"
	"fmt"
	"time"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/kvd-io/kvd/internal/reqctx"
)

type core struct {
	zapcore.LevelEnabler
	encoder zapcore.Encoder
	queues  []*queue
}

// NewLogger returns a logger that writes to each output through a queue.
func NewLogger(encoder zapcore.Encoder, level zapcore.LevelEnabler, outputs ...zapcore.WriteSyncer) *zap.Logger {
	c := core{LevelEnabler: level, encoder: encoder}
	var errorOutputs []zapcore.WriteSyncer
	for _, out := range outputs {
		q := newQueue(out, c.dropNotice)
		// Give zap's internal errors a writer whose Sync does nothing. zap syncs its error output
		// after each write, and that must not block.
		c.queues, errorOutputs = append(c.queues, q), append(errorOutputs, zapcore.AddSync(unsynced{q}))
	}
	return zap.New(c, zap.ErrorOutput(zapcore.NewMultiWriteSyncer(errorOutputs...)))
}

// With implements zapcore.Core.
func (c core) With(fields []zapcore.Field) zapcore.Core {
	c.encoder = c.encoder.Clone()
	for _, f := range fields {
		f.AddTo(c.encoder)
	}
	return c
}

// Check implements zapcore.Core.
func (c core) Check(entry zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if c.Enabled(entry.Level) {
		return checked.AddCore(entry, c)
	}
	return checked
}

// Write implements zapcore.Core.
func (c core) Write(entry zapcore.Entry, fields []zapcore.Field) error {
	text, err := c.encode(entry, fields...)
	if err != nil {
		return err
	}
	for _, q := range c.queues {
		err = errors.Join(err, q.write(text, entry.Message == reqctx.AuditMessage))
	}
	if entry.Level > zapcore.ErrorLevel {
		_ = c.Sync() // the process is about to exit
	}
	return err
}

// Sync implements zapcore.Core.
func (c core) Sync() (err error) {
	for _, q := range c.queues {
		err = errors.Join(err, q.sync())
	}
	return err
}

func (c core) encode(entry zapcore.Entry, fields ...zapcore.Field) ([]byte, error) {
	buf, err := c.encoder.EncodeEntry(entry, fields)
	if err != nil {
		return nil, err
	}
	defer buf.Free()
	return escape(buf.String()), nil
}

// escape writes unprintable characters as JSON escapes, except for the tabs and line breaks that
// structure the log. zap leaves those above ASCII as they are, although they can control a
// terminal or reverse the text. A JSON parser reads the same values as before.
func escape(text string) []byte {
	escaped := make([]byte, 0, len(text))
	for _, r := range text {
		if unicode.IsPrint(r) || r == '\t' || r == '\n' {
			escaped = utf8.AppendRune(escaped, r)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			escaped = fmt.Appendf(escaped, `\u%04x`, unit)
		}
	}
	return escaped
}

func (c core) dropNotice(lines int) []byte {
	entry := zapcore.Entry{Level: zapcore.WarnLevel, Time: time.Now(), Message: "dropped log lines because the log output did not accept them"}
	text, _ := c.encode(entry, zap.Int("lines", lines)) // encoding a number cannot fail
	return text
}

// unsynced adapts a queue to io.Writer. It has no Sync method.
type unsynced struct{ q *queue }

func (u unsynced) Write(text []byte) (int, error) {
	return len(text), u.q.write(bytes.Clone(text), false)
}

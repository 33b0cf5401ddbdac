package whole

import "go.uber.org/zap/zapcore"

// warningCore is a zap core that passes warning-level log entries to World.OnWarning. It omits the
// fields that were added with Logger.With.
type warningCore struct{ w *World }

// Enabled implements zapcore.Core.
func (c warningCore) Enabled(level zapcore.Level) bool {
	return level == zapcore.WarnLevel && c.w.OnWarning != nil
}

// With implements zapcore.Core.
func (c warningCore) With([]zapcore.Field) zapcore.Core { return c }

// Check implements zapcore.Core.
func (c warningCore) Check(entry zapcore.Entry, checked *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if c.Enabled(entry.Level) {
		return checked.AddCore(entry, c)
	}
	return checked
}

// Write implements zapcore.Core.
func (c warningCore) Write(entry zapcore.Entry, fields []zapcore.Field) error {
	c.w.OnWarning(entry, fields)
	return nil
}

// Sync implements zapcore.Core.
func (warningCore) Sync() error { return nil }

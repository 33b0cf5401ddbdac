package multiraft

import (
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/lni/dragonboat/v4/logger"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// Dragonboat's logger factory is global and can be set only once, so it forwards to the logger of
// the newest host.
var (
	routeOnce sync.Once
	routed    atomic.Pointer[zap.Logger]
)

func routeLogs(l *zap.Logger) {
	routed.Store(l)
	routeOnce.Do(func() {
		logger.SetLoggerFactory(func(pkg string) logger.ILogger { return &raftLogger{pkg: pkg, warn: warnLevel(pkg)} })
	})
}

// warnLevel returns the log level for the warnings of a Dragonboat package. Four packages warn
// about normal events, so their warnings are logged at debug level:
//
//   - raft warns about votes.
//   - dragonboat warns about full queues.
//   - transport warns about lost connections, which package peer reports itself.
//   - config warns about missing TLS, which package peer provides.
func warnLevel(pkg string) zapcore.Level {
	switch pkg {
	case "raft", "transport", "config", "dragonboat":
		return zap.DebugLevel
	}
	return zap.WarnLevel
}

type raftLogger struct {
	pkg  string
	warn zapcore.Level
}

func (r *raftLogger) log(level zapcore.Level, format string, args []any) {
	l := routed.Load()
	if ce := l.Check(level, ""); ce != nil {
		ce.Message = fmt.Sprintf(format, args...)
		ce.Write(zap.String("dragonboat", r.pkg))
	}
}

func (r *raftLogger) SetLevel(logger.LogLevel) {}

func (r *raftLogger) Debugf(string, ...any) {}

func (r *raftLogger) Infof(format string, args ...any) { r.log(zap.DebugLevel, format, args) }

func (r *raftLogger) Warningf(format string, args ...any) { r.log(r.warn, format, args) }

func (r *raftLogger) Errorf(format string, args ...any) {
	level := zap.ErrorLevel
	if r.pkg == "transport" {
		// The transport's errors are about unreachable members, which package peer has already
		// logged.
		level = zap.InfoLevel
	}
	r.log(level, format, args)
}

// Panicf exits the process. Dragonboat calls it on its own goroutines after an unrecoverable error.
func (r *raftLogger) Panicf(format string, args ...any) {
	msg := fmt.Sprintf(format, args...)
	r.log(zap.ErrorLevel, "%s", []any{msg})
	panic(msg)
}

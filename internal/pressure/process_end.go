package pressure

import (
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// endGrace is how long ExitProcess's callback has to shut the process down.
const endGrace = 10 * time.Second

// ExitProcess exits the process with code 1 after an unrecoverable error, such as a disk failure,
// and logs the reason. It does not panic, because a panic would look like a bug. If the callback
// tell is not nil, ExitProcess calls it first and waits endGrace for an orderly shutdown. tell must
// not block.
func ExitProcess(log *zap.Logger, tell func(error), err error) {
	if tell != nil {
		tell(err)
		<-time.After(endGrace)
	}
	log.WithOptions(zap.AddStacktrace(zapcore.InvalidLevel)).Fatal("exiting after an unrecoverable error", zap.Error(err))
}

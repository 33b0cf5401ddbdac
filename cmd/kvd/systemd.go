package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
)

const (
	// announceReady checks the member after readyPollFirst, and backs off to readyPollMax.
	readyPollFirst = 10 * time.Millisecond
	readyPollMax   = time.Second
	// startExtension is the time that each progress message adds to the unit's start timeout. A
	// restart would only interrupt the copy that the member is waiting for.
	startExtension = time.Minute
)

// announceReady sends READY=1 to systemd once the member has its data, because a script restarts
// the next member as soon as `systemctl restart` returns. Until then, `systemctl status` shows what
// is missing. No message is sent after stop has returned.
func announceReady(logger *zap.Logger, running member) (stop func()) {
	if os.Getenv("NOTIFY_SOCKET") == "" {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		ready := "READY=1"
		for delay := timeutil.NewBackoff(readyPollFirst, readyPollMax); ; {
			missing := running.CaughtUp()
			if missing == nil {
				notifySystemd(logger, ready)
				return
			}
			notifySystemd(logger,
				fmt.Sprintf("STATUS=catching up: %s\nEXTEND_TIMEOUT_USEC=%d", oneLine(missing.Error()), startExtension.Microseconds()))
			ready = "READY=1\nSTATUS="
			if !delay.Wait(ctx) {
				return
			}
		}
	}()
	return func() {
		cancel()
		<-done
	}
}

// notifySystemd reports a state to systemd, if it started this process with Type=notify.
func notifySystemd(logger *zap.Logger, state string) {
	if _, err := daemon.SdNotify(false, state); err != nil {
		logger.Warn("failed to notify systemd", zap.String("state", state), zap.Error(err))
	}
}

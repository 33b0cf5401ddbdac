package host

import (
	"context"
	"time"

	"go.uber.org/zap"
)

// CloseStack is a list of shutdown steps for a host or a cluster. Only the goroutine that starts
// and stops that host or cluster may add or run steps.
type CloseStack struct {
	Log   *zap.Logger
	steps []func()
}

// OnClose adds the step that stops the component that was just started.
func (s *CloseStack) OnClose(f func()) { s.steps = append(s.steps, f) }

// Go runs f in the background. Close cancels the context and waits for f.
func (s *CloseStack) Go(f func(ctx context.Context)) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		f(ctx)
	}()
	s.OnClose(func() {
		cancel()
		<-done
	})
}

// Close runs the steps, last first. Further calls do nothing.
func (s *CloseStack) Close() {
	for i := len(s.steps) - 1; i >= 0; i-- {
		s.steps[i]()
	}
	s.steps = nil
}

// WithTimeout runs a shutdown step and logs its error. The shutdown continues in either case.
func (s *CloseStack) WithTimeout(timeout time.Duration, what string, step func(context.Context) error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	s.LogError(what, step(ctx))
}

// LogError logs "could not <what>" unless err is nil.
func (s *CloseStack) LogError(what string, err error) {
	if err != nil {
		s.Log.Warn("could not "+what, zap.Error(err))
	}
}

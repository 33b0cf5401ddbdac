package store

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/kvd-io/kvd/internal/backoff"
)

const (
	// fewAttempts take about 4 seconds. They are for calls whose caller must learn of a failure
	// soon, and retries itself. manyAttempts take about a minute. They are for transfers that would
	// otherwise start over.
	fewAttempts  = 5
	manyAttempts = 12
)

// timing holds the pauses and timeouts of calls to a bucket.
type timing struct {
	firstPause, maxPause time.Duration
	// stall is how long a transfer or a listing may make no progress.
	stall time.Duration
}

var defaultTiming = timing{firstPause: 250 * time.Millisecond, maxPause: 10 * time.Second, stall: 20 * time.Second}

var errStalled = errors.New("the transfer stalled")

// permanent marks an error that no retry can fix.
type permanent struct{ error }

func (p permanent) Unwrap() error { return p.error }

// progressed marks the error of an attempt that made progress, so the attempts start over.
type progressed struct{ error }

func (p progressed) Unwrap() error { return p.error }

// exhausted marks an error that outlasted the attempts, but may still pass.
type exhausted struct{ error }

func (e exhausted) Unwrap() error { return e.error }

// Transient marks the error for damage.IsOutage.
func (exhausted) Transient() bool { return true }

// retry calls fn until it succeeds, fails for a reason that will not pass, or has used up its
// attempts.
func (t timing) retry(ctx context.Context, attempts int, fn func() error) error {
	for delay, left := backoff.New(t.firstPause, t.maxPause), attempts; ; {
		err := fn()
		if err == nil || ctx.Err() != nil || !transient(err) {
			return err
		}
		if errors.As(err, &progressed{}) {
			delay.Reset()
			left = attempts
		}
		if left--; left == 0 {
			return exhausted{err}
		}
		if !delay.Wait(ctx) {
			return errors.Join(ctx.Err(), err)
		}
	}
}

// transientSTS are the errors that STS asks its clients to retry.
var transientSTS = []string{"IDPCommunicationError", "InvalidIdentityToken", "Throttling", "ServiceUnavailable", "InternalFailure"}

func transient(err error) bool {
	var response minio.ErrorResponse
	var certificate *tls.CertificateVerificationError
	var sts credentials.ErrorResponse
	switch {
	case errors.As(err, &sts):
		return sts.STSError.Type == "Receiver" || slices.Contains(transientSTS, sts.STSError.Code)
	case errors.As(err, &permanent{}), errors.As(err, &certificate):
		return false
	case !errors.As(err, &response):
		return true // the network
	}
	return response.StatusCode >= http.StatusInternalServerError && response.StatusCode != http.StatusNotImplemented ||
		response.StatusCode == http.StatusTooManyRequests || response.StatusCode == http.StatusRequestTimeout ||
		response.Code == "RequestTimeout" || response.Code == "SlowDown" || response.Code == "InternalError"
}

// download reads an object. If the connection breaks or stalls, it resumes where it was.
type download struct {
	ctx    context.Context
	bucket *bucket
	key    string
	// etag ensures that a resumed download continues the same content.
	etag         string
	offset, size int64
	// body is nil between connections. cancel ends the connection.
	body   io.ReadCloser
	cancel context.CancelFunc
}

// watched calls fn, and ends the connection if fn takes too long.
func (d *download) watched(fn func() error) error {
	timer := time.AfterFunc(d.bucket.timing.stall, d.cancel)
	err := fn()
	if !timer.Stop() {
		return errStalled
	}
	return err
}

func (d *download) connect() error {
	var options minio.GetObjectOptions
	if d.offset > 0 {
		if err := options.SetRange(d.offset, 0); err != nil {
			return permanent{err}
		}
	}
	var ctx context.Context
	ctx, d.cancel = context.WithCancel(d.ctx)
	err := d.watched(func() (err error) {
		var info minio.ObjectInfo
		if d.body, info, _, err = d.bucket.core.GetObject(ctx, d.bucket.name, d.key, options); err != nil {
			return err
		}
		if d.offset == 0 {
			d.etag, d.size = info.ETag, info.Size
		} else if info.ETag != d.etag || info.Size != d.size-d.offset {
			return permanent{errors.New("cannot resume the download: the object has changed, or the server ignores ranges")}
		}
		return nil
	})
	if err != nil {
		_ = d.Close()
	}
	return err
}

// Read implements io.Reader.
func (d *download) Read(b []byte) (n int, err error) {
	ended := false
	err = d.bucket.timing.retry(d.ctx, manyAttempts, func() error {
		if ended = d.offset == d.size; ended {
			return nil
		}
		if d.body == nil {
			if err := d.connect(); err != nil {
				return err
			}
		}
		err := d.watched(func() (err error) {
			n, err = d.body.Read(b)
			return err
		})
		d.offset += int64(n)
		if err == nil {
			return nil
		}
		_ = d.Close()
		if errors.Is(err, io.EOF) {
			if d.size < 0 {
				d.size = d.offset // the server sent no length
			}
			err = io.ErrUnexpectedEOF
		}
		if ended = n == 0 && d.offset == d.size; n > 0 || ended {
			return nil
		}
		return err
	})
	switch {
	case err != nil:
		return 0, fmt.Errorf("download failed after %d bytes: %w", d.offset, err)
	case ended:
		return 0, io.EOF
	}
	return n, nil
}

// Close implements io.Closer.
func (d *download) Close() error {
	if d.body != nil {
		_ = d.body.Close() // it was only read
	}
	d.body = nil
	d.cancel()
	return nil
}

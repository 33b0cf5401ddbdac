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

	"github.com/kvd-io/kvd/internal/timeutil"
)

const (
	// fewAttempts and manyAttempts are the retry limits for S3 requests. fewAttempts take about 4
	// seconds, and suit callers that must learn of a failure soon and retry by themselves.
	// manyAttempts take about a minute, and suit transfers that would otherwise have to start over.
	fewAttempts  = 5
	manyAttempts = 12
)

// timing holds the retry backoff and the stall timeout for S3 requests.
type timing struct {
	firstPause, maxPause time.Duration
	// stall is how long a transfer or a page of a listing may make no progress before it is
	// canceled.
	stall time.Duration
}

var defaultTiming = timing{firstPause: 250 * time.Millisecond, maxPause: 10 * time.Second, stall: 20 * time.Second}

var errStalled = errors.New("the transfer stalled")

// permanent marks an error that no retry can fix.
type permanent struct{ error }

func (p permanent) Unwrap() error { return p.error }

// exhausted wraps a transient error that persisted through all attempts. A later call may still
// succeed.
type exhausted struct{ error }

func (e exhausted) Unwrap() error { return e.error }

// Transient makes IsOutage classify the error as a temporary outage.
func (exhausted) Transient() bool { return true }

// retry calls fn until it succeeds, fails with a permanent error, or has used up the given number
// of attempts.
func (t timing) retry(ctx context.Context, attempts int, fn func() error) error {
	for delay, left := timeutil.NewBackoff(t.firstPause, t.maxPause), attempts; ; {
		err := fn()
		if err == nil || ctx.Err() != nil || !transient(err) {
			return err
		}
		if left--; left == 0 {
			return exhausted{err}
		}
		if !delay.Wait(ctx) {
			return errors.Join(ctx.Err(), err)
		}
	}
}

// transientSTS lists the error codes of the AWS Security Token Service that clients should retry.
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

// download reads an S3 object. If the connection breaks or stalls, it reconnects and resumes at the
// same offset.
type download struct {
	ctx    context.Context
	bucket *bucket
	key    string
	// etag is the object's ETag from the first response. A resumed download checks it to detect
	// that the object has changed.
	etag         string
	offset, size int64
	// body is nil between connections. cancel ends the connection.
	body   io.ReadCloser
	cancel context.CancelFunc
}

// watched calls fn. If fn takes longer than the stall timeout, watched cancels the connection and
// returns errStalled.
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

// Seek implements io.Seeker, for offsets from the start. The next Read connects again.
func (d *download) Seek(offset int64, whence int) (int64, error) {
	if whence != io.SeekStart || offset < 0 || d.size >= 0 && offset > d.size {
		return d.offset, fmt.Errorf("cannot seek to byte %d of %d", offset, d.size)
	}
	if d.size < 0 && offset >= d.offset { // without a length, a range cannot be checked
		_, err := io.CopyN(io.Discard, d, offset-d.offset)
		return d.offset, err
	}
	if offset != d.offset {
		d.offset = offset
		return offset, d.Close()
	}
	return offset, nil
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

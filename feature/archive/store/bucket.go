package store

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/encrypt"
)

const (
	// callTimeout limits one S3 request. An upload gets one extra second for every slowBytes bytes
	// that it sends.
	callTimeout = time.Minute
	slowBytes   = 256 << 10
)

// bucket keeps files in an S3 bucket.
type bucket struct {
	core *minio.Core
	// endpoint and options are what core was created from.
	endpoint string
	options  minio.Options
	name     string
	// prefix is prepended to every object key. It is empty or ends with a slash.
	prefix string
	// sse requests server-side encryption; nil for the bucket's default.
	sse       encrypt.ServerSide
	timing    timing
	partBytes int64
	// running holds the IDs of this store's unfinished multipart uploads.
	running sync.Map
}

func (b *bucket) explain(what string, err error) error {
	if err == nil {
		return nil
	}
	if minio.ToErrorResponse(err).Code == minio.NoSuchKey {
		err = fmt.Errorf("%w: %w", ErrMissing, err)
	}
	return fmt.Errorf("bucket %s: %s: %w", b.name, what, err)
}

// call runs the S3 request fn, with retries. Each attempt has a timeout that grows with size, the
// number of bytes to send.
func (b *bucket) call(ctx context.Context, attempts, size int, fn func(context.Context) error) error {
	return b.timing.retry(ctx, attempts, func() error {
		ctx, cancel := context.WithTimeout(ctx, callTimeout+time.Duration(size/slowBytes)*time.Second)
		defer cancel()
		return fn(ctx)
	})
}

// upload is like call, but for a request with a body. It also cancels an attempt that stalls, that
// is, sends no bytes for timing.stall.
func (b *bucket) upload(ctx context.Context, attempts int, content []byte, fn func(context.Context, io.Reader) error) error {
	return b.call(ctx, attempts, len(content), func(ctx context.Context) error {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		timer := time.AfterFunc(b.timing.stall, func() { cancel(errStalled) })
		defer timer.Stop()
		body := bytes.NewReader(content)
		err := fn(ctx, readerFunc(func(to []byte) (int, error) {
			n, err := body.Read(to)
			timer.Reset(b.timing.stall)
			if body.Len() == 0 {
				timer.Stop() // the rest waits in buffers, where its progress cannot be seen
			}
			return n, err
		}))
		if err != nil {
			return cmp.Or(context.Cause(ctx), err)
		}
		return nil
	})
}

type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(b []byte) (int, error) { return f(b) }

func md5Of(content []byte) string {
	sum := md5.Sum(content)
	return base64.StdEncoding.EncodeToString(sum[:])
}

// Put implements Store. It sends the content with an MD5 checksum, which every S3 server supports.
// Some servers reject newer checksum types, and the backup files contain their own checksums
// anyway.
func (b *bucket) Put(ctx context.Context, name string, content io.Reader, size int64) error {
	if err := checkName(name); err != nil {
		return err
	}
	key := b.prefix + name
	options := minio.PutObjectOptions{ContentType: "application/octet-stream", ServerSideEncryption: b.sse}
	parts := &partSource{content: reading{ctx, content}, size: size, minBytes: b.partBytes}
	if e, ok := content.(Estimated); ok {
		parts.estimate = e.EstimatedSize()
	}
	if err := parts.next(); err != nil {
		return b.explain("store "+name, err)
	}
	if !parts.ended {
		return b.explain("store "+name, b.putInParts(ctx, key, parts, options))
	}
	buffer := parts.buffer
	return b.explain("store "+name, b.upload(ctx, fewAttempts, buffer, func(ctx context.Context, body io.Reader) error {
		_, err := b.core.PutObject(ctx, b.name, key, body, parts.read, md5Of(buffer), "", options)
		return err
	}))
}

// putInParts stores a file with a multipart upload, and retries each part separately. minio's
// PutObject is not used because, for Google Cloud Storage, it would hold the whole file in memory.
func (b *bucket) putInParts(ctx context.Context, key string, from *partSource, options minio.PutObjectOptions) (err error) {
	var upload string
	if err := b.call(ctx, fewAttempts, 0, func(ctx context.Context) (err error) {
		upload, err = b.core.NewMultipartUpload(ctx, b.name, key, options)
		return err
	}); err != nil {
		return err
	}
	b.running.Store(upload, true)
	defer func() {
		b.running.Delete(upload)
		if err != nil {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
			defer cancel()
			_ = b.core.AbortMultipartUpload(ctx, b.name, key, upload) // otherwise Clean does it
		}
	}()
	var parts []minio.CompletePart
	for len(from.buffer) > 0 {
		buffer := from.buffer
		if err := b.upload(ctx, manyAttempts, buffer, func(ctx context.Context, body io.Reader) error {
			part, err := b.core.PutObjectPart(ctx, b.name, key, upload, len(parts)+1, body, int64(len(buffer)),
				minio.PutObjectPartOptions{Md5Base64: md5Of(buffer)})
			if err == nil {
				parts = append(parts, minio.CompletePart{PartNumber: len(parts) + 1, ETag: part.ETag})
			}
			return err
		}); err != nil {
			return err
		}
		if err := from.next(); err != nil {
			return err
		}
	}
	return b.call(ctx, manyAttempts, len(parts)*slowBytes, func(ctx context.Context) error {
		_, err := b.core.CompleteMultipartUpload(ctx, b.name, key, upload, parts, minio.PutObjectOptions{})
		if minio.ToErrorResponse(err).Code == minio.NoSuchUpload {
			// An attempt whose response was lost may have completed the upload.
			switch info, failure := b.core.StatObject(ctx, b.name, key, minio.StatObjectOptions{}); {
			case failure == nil && info.Size == from.read:
				return nil
			case failure != nil && transient(failure):
				return failure
			}
		}
		return err
	})
}

// Get implements Store.
func (b *bucket) Get(ctx context.Context, name string) (io.ReadCloser, error) {
	if err := checkName(name); err != nil {
		return nil, err
	}
	d := &download{ctx: ctx, bucket: b, key: b.prefix + name}
	if err := b.timing.retry(ctx, manyAttempts, d.connect); err != nil {
		return nil, b.explain("read "+name, err)
	}
	return d, nil
}

// Remove implements Store.
func (b *bucket) Remove(ctx context.Context, name string) error {
	if err := checkName(name); err != nil {
		return err
	}
	err := b.explain("remove "+name, b.call(ctx, fewAttempts, 0, func(ctx context.Context) error {
		return b.core.RemoveObject(ctx, b.name, b.prefix+name, minio.RemoveObjectOptions{})
	}))
	if errors.Is(err, ErrMissing) { // Google Cloud Storage says so
		return nil
	}
	return err
}

// Clean implements Store. It aborts old, unfinished multipart uploads, because the server keeps
// their data until they are aborted. It spares this store's running uploads, whatever their age.
func (b *bucket) Clean(ctx context.Context, before time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel() // which ends the listing
	for upload := range b.core.ListIncompleteUploads(ctx, b.name, b.prefix, true) {
		if upload.Err != nil {
			return b.explain("list incomplete uploads", upload.Err)
		}
		_, running := b.running.Load(upload.UploadID)
		if running || !upload.Initiated.Before(before) || !ownDirectory.MatchString(strings.TrimPrefix(upload.Key, b.prefix)) {
			continue
		}
		if err := b.core.AbortMultipartUpload(ctx, b.name, upload.Key, upload.UploadID); err != nil {
			return b.explain("remove an incomplete upload", err)
		}
	}
	return ctx.Err()
}

// List implements Store. It requests and retries each page separately. minio's iterator hides the
// pages, and so cannot tell a stalled server from the pages without keys that a versioned bucket
// returns while it skips delete markers.
func (b *bucket) List(ctx context.Context, prefix string, fn func(File) error) error {
	for token := ""; ; {
		page, err := b.listPage(ctx, manyAttempts, prefix, token, 0)
		if err != nil {
			return b.explain("list objects", err)
		}
		for _, object := range page.Contents {
			name, ok := strings.CutPrefix(object.Key, b.prefix)
			if !ok || strings.HasSuffix(name, "/") {
				continue
			}
			if err := fn(File{Name: name, Size: object.Size}); err != nil {
				return b.explain("list objects", err)
			}
		}
		if !page.IsTruncated {
			return nil
		}
		if page.NextContinuationToken == token {
			return b.explain("list objects", errors.New("the server returned the same page again"))
		}
		token = page.NextContinuationToken
	}
}

// listPage returns the page of a listing that a continuation token names, or the first page. keys
// is the page size, or 0 for the server's default.
func (b *bucket) listPage(ctx context.Context, attempts int, prefix, token string, keys int) (page minio.ListBucketV2Result, err error) {
	err = b.timing.retry(ctx, attempts, func() (err error) {
		ctx, cancel := context.WithTimeoutCause(ctx, b.timing.stall, errStalled)
		defer cancel()
		if page, err = b.requestPage(ctx, prefix, token, keys); err != nil {
			return cmp.Or(context.Cause(ctx), err)
		}
		return nil
	})
	return page, err
}

// requestPage uses a client of its own, whose transport applies ctx, because minio's call for one
// page takes no context. That client shares the connections, the credentials and the region.
func (b *bucket) requestPage(ctx context.Context, prefix, token string, keys int) (page minio.ListBucketV2Result, err error) {
	options := b.options
	options.Transport = contextTransport{ctx, options.Transport}
	if options.Region, err = b.core.GetBucketLocation(ctx, b.name); err != nil { // configured or cached
		return page, err
	}
	core, err := newCore(b.endpoint, options)
	if err != nil {
		return page, permanent{err}
	}
	return core.ListObjectsV2(b.name, b.prefix+prefix, "", token, "", keys)
}

// contextTransport sends every request with the same context.
type contextTransport struct {
	ctx  context.Context
	next http.RoundTripper
}

// RoundTrip implements http.RoundTripper.
func (t contextTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	return t.next.RoundTrip(req.WithContext(t.ctx))
}

const (
	// minPartBytes is the usual part size of a multipart upload, and so how much of a file is held
	// in memory at once. S3 allows maxParts parts.
	minPartBytes = 16 << 20
	maxParts     = 10000
	// A file of unknown size begins with equalParts equal parts, which hold at least 64 GiB. Some
	// servers, such as Cloudflare R2, accept only equal parts, so these are made large enough for
	// one and a half times the estimated size, up to maxEqualBytes each. Later parts grow by the
	// usual size every growEvery parts, which allows for at least 2.2 TiB.
	equalParts    = 4096
	maxEqualBytes = 1 << 30
	growEvery     = 128
)

// partSource cuts a file into the parts of an upload.
type partSource struct {
	content io.Reader
	// size is negative if it is unknown. estimate is then the expected size, or 0.
	size, estimate, minBytes int64
	// buffer is the current part. parts and read include it, and ended is set if it is the last.
	buffer      []byte
	parts, read int64
	ended       bool
}

func (p *partSource) nextSize() int64 {
	if p.size < 0 {
		equal := max(p.minBytes, min(p.estimate/equalParts*3/2, maxEqualBytes))
		return equal + p.minBytes*(max(p.parts-equalParts+growEvery, 0)/growEvery)
	}
	return min(max(p.minBytes, (p.size+maxParts-1)/maxParts), p.size-p.read)
}

// next reads the next part, which is empty after the end.
func (p *partSource) next() error {
	p.buffer = p.buffer[:0]
	if p.ended {
		return nil
	}
	size := int(p.nextSize())
	if size > cap(p.buffer) {
		p.buffer = make([]byte, 0, size)
	}
	// io.ReadFull would confuse the end with a source that fails with io.ErrUnexpectedEOF.
	for len(p.buffer) < size && !p.ended {
		n, err := p.content.Read(p.buffer[len(p.buffer):size])
		p.buffer, p.read, p.ended = p.buffer[:len(p.buffer)+n], p.read+int64(n), err == io.EOF
		if err != nil && !p.ended {
			return err
		}
	}
	switch p.parts++; {
	case p.ended && p.read < p.size:
		return io.ErrUnexpectedEOF
	case p.parts > maxParts && len(p.buffer) > 0:
		return fmt.Errorf("the file has more than %d bytes, which exceeds the %d parts that S3 allows", p.read-int64(len(p.buffer)), maxParts)
	}
	p.ended = p.ended || p.read == p.size
	return nil
}

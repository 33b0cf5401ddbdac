package store

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"

	"github.com/minio/minio-go/v7"
)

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

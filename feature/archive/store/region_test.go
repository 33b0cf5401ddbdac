package store

import (
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/minio/minio-go/v7/pkg/signer"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/config/backuptarget"
)

// stubTransport records requests, and answers them without a network.
type stubTransport struct{ requests []*http.Request }

func (s *stubTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	s.requests = append(s.requests, req)
	return &http.Response{StatusCode: http.StatusOK, Header: http.Header{}, Body: io.NopCloser(strings.NewReader("<ListBucketResult/>"))}, nil
}

func TestS3RequestsAreSentToAndSignedForTheBucketRegion(t *testing.T) {
	cleanEnvironment(t)
	t.Setenv("AWS_ACCESS_KEY_ID", "static")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	for _, c := range []struct{ url, region, host string }{
		{"s3://bucket?endpoint=https://s3.xx-new-9.amazonaws.com", "xx-new-9", "bucket.s3.xx-new-9.amazonaws.com"},
		{"s3://a.bucket?endpoint=https://s3.dualstack.xx-new-9.amazonaws.com", "xx-new-9", "s3.dualstack.xx-new-9.amazonaws.com"},
		{"s3://bucket?endpoint=https://s3.cn-new-9.amazonaws.com.cn", "cn-new-9", "bucket.s3.cn-new-9.amazonaws.com.cn"},
		{"s3://bucket?region=xx-new-9", "xx-new-9", "bucket.s3.xx-new-9.amazonaws.com"},
		{"s3://bucket?region=eu-west-3", "eu-west-3", "bucket.s3.eu-west-3.amazonaws.com"},
		{"s3://bucket?region=us-east-1", "us-east-1", "bucket.s3.us-east-1.amazonaws.com"},
		{"s3://bucket?region=xx-new-9&endpoint=https://127.0.0.1:1", "xx-new-9", "127.0.0.1:1"},
	} {
		synctest.Test(t, func(t *testing.T) { // signatures depend on the time
			where, err := backuptarget.Parse(c.url)
			require.NoError(t, err)
			stub := &stubTransport{}
			b, err := openBucketWith(t.Context(), where, defaultTiming, stub)
			require.NoError(t, err)
			require.NoError(t, b.Put(t.Context(), "file", strings.NewReader("x"), 1))
			require.Len(t, stub.requests, 2)
			for _, req := range stub.requests {
				require.Equal(t, c.host, req.URL.Host)
				signed := signer.SignV4(*req.Clone(t.Context()), "static", "secret", "", c.region)
				require.Equal(t, signed.Header.Get("Authorization"), req.Header.Get("Authorization"), c.url)
			}
		})
	}
}

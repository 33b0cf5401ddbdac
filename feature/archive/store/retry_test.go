package store

import (
	"context"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/stretchr/testify/require"
)

func TestS3ListingResetsRetryCountAfterProgress(t *testing.T) {
	m := newMockS3(t)
	b, err := m.open(t, "")
	require.NoError(t, err)
	for i := range 2 * manyAttempts {
		require.NoError(t, b.Put(t.Context(), strings.Repeat("x", i+1), strings.NewReader(""), 0))
	}
	m.fail(slices.Repeat([]string{"", "503"}, 2*manyAttempts)...)
	files := 0
	require.NoError(t, b.List(t.Context(), "", func(File) error { files++; return nil }))
	require.Equal(t, 2*manyAttempts, files)
}

func TestMultipartUploadSucceedsIfCompletionResponseIsLost(t *testing.T) {
	m := newMockS3(t)
	b, err := m.open(t, "")
	require.NoError(t, err)
	b.partBytes = 2
	m.fail("", "", "", "lost", "gone")
	require.NoError(t, b.Put(t.Context(), "file", strings.NewReader("abc"), 3))
	m.fail("", "", "", "gone")
	require.Error(t, b.Put(t.Context(), "other", strings.NewReader("abc"), 3))
}

func TestStalledUploadIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &bucket{timing: defaultTiming}
		err := b.upload(t.Context(), 2, make([]byte, 10), func(ctx context.Context, body io.Reader) error {
			_, _ = body.Read(make([]byte, 5))
			<-ctx.Done()
			return ctx.Err()
		})
		require.ErrorIs(t, err, errStalled)
	})
}

func TestTemporaryS3AndSTSFailuresAreClassifiedAsRetryable(t *testing.T) {
	m := newMockS3(t)
	m.fail(slices.Repeat([]string{"503"}, fewAttempts)...)
	_, err := m.open(t, "")
	require.True(t, IsOutage(err), err)
	for code, want := range map[string]bool{"IDPCommunicationError": true, "AccessDenied": false} {
		var err credentials.ErrorResponse
		err.STSError.Code = code
		require.Equal(t, want, transient(err), code)
	}
}

package archive

import (
	"bytes"
	"crypto/sha256"
	"io"
	"math/rand/v2"
	"testing"

	testify "github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/feature/archive/storetest"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

type assert = testify.CollectT

// targetIn returns the backup target for a prefix in the server's bucket.
func targetIn(w *testcluster.S3, prefix string) backuptarget.Target {
	return backuptarget.Target{Bucket: testcluster.S3Bucket, Prefix: prefix, Region: testcluster.S3Region, Endpoint: w.Endpoint()}
}

// TestContinuousBackupWorksWithRealS3Server runs all S3 tests against one server, because starting
// the server takes longer than most of the tests.
func TestContinuousBackupWorksWithRealS3Server(t *testing.T) {
	w := testcluster.StartS3(t)
	t.Run("storage away", func(t *testing.T) { testStorageAway(t, w) })
	t.Run("guides", func(t *testing.T) { testGuides(t, w) })
	t.Run("bucket", func(t *testing.T) { testBucket(t, w) })
}

func testBucket(t *testing.T, w *testcluster.S3) {
	s, err := store.Open(t.Context(), targetIn(w, "a store/ä"))
	require.NoError(t, err)
	storetest.Check(t, s)

	// A backup's base snapshot can be large, and is then uploaded in several parts.
	large := make([]byte, 20<<20)
	rng := rand.NewChaCha8([32]byte{1})
	_, _ = rng.Read(large)
	require.NoError(t, s.Put(t.Context(), "c-1/base/1", bytes.NewBuffer(large), int64(len(large))))
	r, err := s.Get(t.Context(), "c-1/base/1")
	require.NoError(t, err)
	sum := sha256.New()
	_, err = io.Copy(sum, r)
	require.NoError(t, err)
	require.NoError(t, r.Close())
	want := sha256.Sum256(large)
	require.Equal(t, want[:], sum.Sum(nil))

	missing := targetIn(w, "")
	missing.Bucket = "nobodys"
	_, err = store.Open(t.Context(), missing)
	require.ErrorContains(t, err, "no bucket nobodys")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "wrong")
	_, err = store.Open(t.Context(), targetIn(w, ""))
	require.ErrorContains(t, err, "bucket "+testcluster.S3Bucket)
	t.Setenv("AWS_ACCESS_KEY_ID", "")
	_, err = store.Open(t.Context(), targetIn(w, ""))
	require.ErrorContains(t, err, "there are no credentials")
}

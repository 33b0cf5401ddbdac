package store

import (
	"bytes"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/config/backuptarget"
)

// mockS3 is a mock S3 and STS server on the loopback interface. Like a typical access policy, it
// allows access only under the prefix "store/".
type mockS3 struct {
	*httptest.Server
	mu      sync.Mutex
	objects map[string][]byte
	parts   [][]byte
	// faults lists the faults to inject into the next requests, one per request: "503", "cut"
	// (truncated body), "stall", or "" for none. For the request that completes a multipart upload,
	// "lost" completes the upload but returns an error, and "gone" reports that the upload does not
	// exist.
	faults []string
	// emptyPages is how many pages without keys begin a listing.
	emptyPages int
	// onPart, if set, is called without the lock before a part is stored. aborted counts the
	// aborted uploads.
	onPart  func()
	aborted int
	// headers holds the headers of the last request that stored an object or started a multipart
	// upload.
	headers http.Header
}

// cleanEnvironment keeps the machine's own AWS settings out of a test.
func cleanEnvironment(t *testing.T) {
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "AWS_") {
			t.Setenv(name, "")
		}
	}
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", filepath.Join(t.TempDir(), "none"))
}

func newMockS3(t *testing.T) *mockS3 {
	m := &mockS3{objects: map[string][]byte{}}
	m.Server = httptest.NewTLSServer(m)
	t.Cleanup(m.Close)
	cleanEnvironment(t)
	bundle := filepath.Join(t.TempDir(), "ca.pem")
	require.NoError(t, os.WriteFile(bundle, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: m.Certificate().Raw}), 0o600))
	t.Setenv("AWS_CA_BUNDLE", bundle)
	t.Setenv("AWS_ENDPOINT_URL_STS", m.URL+"/sts")
	t.Setenv("AWS_ACCESS_KEY_ID", "static")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	return m
}

func (m *mockS3) open(t *testing.T, options string) (*bucket, error) {
	where, err := backuptarget.Parse("s3://bucket/store?endpoint=" + m.URL + options)
	require.NoError(t, err)
	return openBucket(t.Context(), where, timing{firstPause: time.Millisecond, maxPause: time.Millisecond, stall: time.Minute})
}

func (m *mockS3) fail(faults ...string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.faults = faults
}

func (m *mockS3) header(name string) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.headers.Get(name)
}

func (m *mockS3) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/sts" && r.FormValue("WebIdentityToken") == "token" && r.FormValue("RoleArn") == "role" {
		fmt.Fprint(w, `<AssumeRoleWithWebIdentityResponse xmlns="https://sts.amazonaws.com/doc/2011-06-15/"><AssumeRoleWithWebIdentityResult>
			<Credentials><AccessKeyId>assumed</AccessKeyId><SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>
			<Expiration>2100-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleWithWebIdentityResult></AssumeRoleWithWebIdentityResponse>`)
		return
	}
	body, _ := io.ReadAll(r.Body)
	key, query, fault := strings.TrimPrefix(r.URL.Path, "/bucket/"), r.URL.Query(), ""
	m.mu.Lock()
	defer m.mu.Unlock()
	if onPart := m.onPart; onPart != nil && query.Has("partNumber") {
		m.mu.Unlock()
		onPart()
		m.mu.Lock()
	}
	if len(m.faults) > 0 {
		fault, m.faults = m.faults[0], m.faults[1:]
	}
	w.Header().Set("ETag", `"tag"`)
	switch {
	case fault == "gone":
		http.Error(w, "<Error><Code>NoSuchUpload</Code></Error>", http.StatusNotFound)
	case fault == "lost":
		m.objects[key] = bytes.Join(m.parts, nil)
		fallthrough
	case fault == "503":
		http.Error(w, "<Error><Code>SlowDown</Code></Error>", http.StatusServiceUnavailable)
	case !strings.HasPrefix(key+query.Get("prefix"), "store/"):
		http.Error(w, "<Error><Code>AccessDenied</Code></Error>", http.StatusForbidden)
	case key == "" && query.Has("uploads"):
		fmt.Fprint(w, `<ListMultipartUploadsResult><Upload><Key>store/1-0/base/b</Key><UploadId>1</UploadId>
			<Initiated>2000-01-01T00:00:00Z</Initiated></Upload></ListMultipartUploadsResult>`)
	case r.Method == http.MethodDelete:
		m.aborted++
		w.WriteHeader(http.StatusNoContent)
	case key == "" && len(query.Get("continuation-token")) < m.emptyPages && !strings.Contains(query.Get("continuation-token"), "/"):
		fmt.Fprintf(w, "<ListBucketResult><IsTruncated>true</IsTruncated><NextContinuationToken>%s0</NextContinuationToken></ListBucketResult>",
			query.Get("continuation-token"))
	case key == "":
		fmt.Fprint(w, "<ListBucketResult>")
		for _, name := range slices.Sorted(maps.Keys(m.objects)) { // one to a page
			if name > max(query.Get("start-after"), query.Get("continuation-token")) {
				fmt.Fprintf(w, "<Contents><Key>%s</Key></Contents><IsTruncated>true</IsTruncated>", name)
				fmt.Fprintf(w, "<NextContinuationToken>%s</NextContinuationToken>", name)
				break
			}
		}
		fmt.Fprint(w, "</ListBucketResult>")
	case query.Has("uploads"):
		m.parts, m.headers = nil, r.Header
		fmt.Fprint(w, "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>")
	case query.Has("partNumber"):
		m.parts = append(m.parts, body)
	case r.Method == http.MethodPost:
		m.objects[key] = bytes.Join(m.parts, nil)
		fmt.Fprint(w, "<CompleteMultipartUploadResult><Bucket>bucket</Bucket></CompleteMultipartUploadResult>")
	case r.Method == http.MethodPut:
		m.objects[key], m.headers = body, r.Header
	case m.objects[key] == nil:
		http.Error(w, "<Error><Code>NoSuchKey</Code></Error>", http.StatusNotFound)
	default:
		from := 0
		_, _ = fmt.Sscanf(r.Header.Get("Range"), "bytes=%d-", &from)
		rest := m.objects[key][from:]
		w.Header().Set("Last-Modified", time.Now().UTC().Format(http.TimeFormat))
		w.Header().Set("Content-Length", fmt.Sprint(len(rest)))
		if fault != "" {
			rest = rest[:len(rest)/2]
		}
		_, _ = w.Write(rest)
		w.(http.Flusher).Flush()
		if fault == "stall" {
			<-r.Context().Done()
		}
	}
}

func TestS3StoreRetriesFailedTruncatedAndStalledRequests(t *testing.T) {
	m := newMockS3(t)
	m.fail("503", "503")
	b, err := m.open(t, "")
	require.NoError(t, err)
	b.partBytes = 1000
	content := []byte(strings.Repeat("0123456", 500))
	m.fail("503", "", "", "503", "503", "", "", "", "503")
	require.NoError(t, b.Put(t.Context(), "large", bytes.NewBuffer(content), int64(len(content))))
	m.fail("503")
	require.NoError(t, b.Put(t.Context(), "small", strings.NewReader("x"), 1))

	var names []string
	m.fail("", "503")
	require.NoError(t, b.List(t.Context(), "", func(f File) error {
		names = append(names, f.Name)
		return nil
	}))
	require.Equal(t, []string{"large", "small"}, names)

	b.timing.stall = 500 * time.Millisecond
	m.fail("503", "cut", "503", "stall", "cut")
	r, err := b.Get(t.Context(), "large")
	require.NoError(t, err)
	got, err := io.ReadAll(r)
	require.NoError(t, err)
	require.Equal(t, content, got)
	require.NoError(t, r.Close())
	_, err = b.Get(t.Context(), "none")
	require.ErrorIs(t, err, ErrMissing)

	b.timing.stall = time.Minute
	m.fail(slices.Repeat([]string{"503"}, manyAttempts)...)
	_, err = b.Get(t.Context(), "large")
	require.ErrorContains(t, err, "bucket bucket: read large")
}

func TestUploadPartSizeGrowsToStayWithinS3PartLimit(t *testing.T) {
	require.EqualValues(t, minPartBytes, (&partSource{minBytes: minPartBytes, size: 100 << 30}).nextSize())
	require.GreaterOrEqual(t, (&partSource{minBytes: minPartBytes, size: 1 << 40}).nextSize()*maxParts, int64(1<<40))

	p := &partSource{content: bytes.NewReader(make([]byte, 1<<20)), minBytes: 1, size: -1}
	for range maxParts {
		require.NoError(t, p.next())
	}
	require.Greater(t, p.read*minPartBytes, int64(2<<40))
	require.ErrorContains(t, p.next(), "parts that S3 allows")
}

func TestS3StoreStreamsFilesOfUnknownSizeAndSeeks(t *testing.T) {
	b, err := newMockS3(t).open(t, "")
	require.NoError(t, err)
	b.partBytes = 4
	for _, content := range []string{"012", "0123", "01234567", "012345678"} {
		broken := readerFunc(func([]byte) (int, error) { return 0, io.ErrUnexpectedEOF })
		require.Error(t, b.Put(t.Context(), content, io.MultiReader(strings.NewReader(content), broken), -1))
		_, err := b.Get(t.Context(), content)
		require.ErrorIs(t, err, ErrMissing)

		require.NoError(t, b.Put(t.Context(), content, strings.NewReader(content), -1))
		r, err := b.Get(t.Context(), content)
		require.NoError(t, err)
		_, err = r.(io.Seeker).Seek(1, io.SeekStart)
		require.NoError(t, err)
		got, err := io.ReadAll(r)
		require.NoError(t, errors.Join(err, r.Close()))
		require.Equal(t, content[1:], string(got))
	}
}

func TestS3UploadsUseConfiguredEncryptionAndWebIdentity(t *testing.T) {
	m := newMockS3(t)
	_, err := m.open(t, "&credentials=web-identity")
	require.ErrorContains(t, err, "needs AWS_ROLE_ARN")
	token := filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(token, []byte("token\n"), 0o600))
	t.Setenv("AWS_ROLE_ARN", "role")
	t.Setenv("AWS_WEB_IDENTITY_TOKEN_FILE", token)
	b, err := m.open(t, "&credentials=web-identity&sse=aws:kms&sse-kms-key-id=key")
	require.NoError(t, err)
	b.partBytes = 2
	for _, content := range []string{"x", "in parts"} {
		require.NoError(t, b.Put(t.Context(), "file", strings.NewReader(content), int64(len(content))))
		require.Contains(t, m.header("Authorization"), "Credential=assumed/")
		require.Equal(t, "aws:kms", m.header("X-Amz-Server-Side-Encryption"))
		require.Equal(t, "key", m.header("X-Amz-Server-Side-Encryption-Aws-Kms-Key-Id"))
	}
	t.Setenv("AWS_ACCESS_KEY_ID", "")
	_, err = m.open(t, "")
	require.ErrorIs(t, err, errNoCredentials, "web identity is never chosen implicitly")
}

// This test makes no network requests, because connectionOf only computes the settings.
func TestS3EndpointAndRegionComeFromURLThenEnvironment(t *testing.T) {
	cleanEnvironment(t)
	check := func(where backuptarget.Target, want string) {
		t.Helper()
		c, err := connectionOf(where)
		require.NoError(t, err)
		require.Equal(t, want, c.endpoint.Host+" "+c.region)
	}
	check(backuptarget.Target{}, "s3.amazonaws.com ")
	check(backuptarget.Target{Endpoint: "http://127.0.0.1:1"}, "127.0.0.1:1 us-east-1")
	t.Setenv("AWS_REGION", "eu-1")
	t.Setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:2/")
	check(backuptarget.Target{}, "127.0.0.1:2 eu-1")
	check(backuptarget.Target{Region: "eu-2"}, "127.0.0.1:2 eu-2")
	check(backuptarget.Target{Endpoint: "https://s3.eu-west-3.amazonaws.com"}, "s3.eu-west-3.amazonaws.com eu-west-3")
}

// A versioned bucket skips delete markers in pages without keys. Such a page is progress, so it
// renews the attempts and the stall timeout, and is not requested again after a later failure.
func TestS3ListingContinuesThroughPagesWithoutKeys(t *testing.T) {
	m := newMockS3(t)
	b, err := m.open(t, "")
	require.NoError(t, err)
	require.NoError(t, b.Put(t.Context(), "file", strings.NewReader("x"), 1))
	m.mu.Lock()
	m.emptyPages, m.faults = 2*manyAttempts, slices.Repeat([]string{"", "503"}, 2*manyAttempts)
	m.mu.Unlock()
	var names []string
	require.NoError(t, b.List(t.Context(), "", func(f File) error {
		names = append(names, f.Name)
		return nil
	}))
	require.Equal(t, []string{"file"}, names)
}

func TestS3CheckAfterLostCompletionIsRetried(t *testing.T) {
	m := newMockS3(t)
	b, err := m.open(t, "")
	require.NoError(t, err)
	b.partBytes = 2
	m.fail("", "", "", "lost", "gone", "503", "gone")
	require.NoError(t, b.Put(t.Context(), "file", strings.NewReader("0123"), 4))
}

func TestS3CleanSparesRunningUpload(t *testing.T) {
	m := newMockS3(t)
	b, err := m.open(t, "")
	require.NoError(t, err)
	cleaned := make(chan error, 2)
	m.mu.Lock()
	m.onPart = func() { cleaned <- b.Clean(t.Context(), time.Now()) }
	m.mu.Unlock()
	aborted := func() int {
		m.mu.Lock()
		defer m.mu.Unlock()
		return m.aborted
	}
	b.partBytes = 2
	require.NoError(t, b.Put(t.Context(), "1-0/base/b", strings.NewReader("0123"), 4))
	require.NoError(t, errors.Join(<-cleaned, <-cleaned))
	require.Zero(t, aborted())
	require.NoError(t, b.Clean(t.Context(), time.Now()))
	require.Equal(t, 1, aborted(), "the server still lists an upload that no longer runs")
}

func TestFileOfEstimatedSizeHasEqualParts(t *testing.T) {
	const estimate = 1 << 20
	p := &partSource{content: bytes.NewReader(make([]byte, estimate*14/10)), minBytes: 16, size: -1, estimate: estimate}
	require.NoError(t, p.next())
	for first := len(p.buffer); !p.ended; {
		require.Len(t, p.buffer, first)
		require.NoError(t, p.next())
	}
}

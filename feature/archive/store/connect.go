package store

import (
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/encrypt"
	"github.com/minio/minio-go/v7/pkg/s3utils"
	"github.com/minio/minio-go/v7/pkg/signer"
	"golang.org/x/crypto/x509roots/fallback/bundle"
	"gopkg.in/ini.v1"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/internal/textutil"
)

const (
	// amazon is the default S3 endpoint, used if neither the backup URL nor the environment names
	// one.
	amazon = "https://s3.amazonaws.com"
	// anyRegion is the region that is sent to non-AWS servers if none is configured.
	anyRegion = "us-east-1"
)

// connection holds the settings for reaching a bucket. Options in the backup URL take precedence
// over environment variables.
type connection struct {
	endpoint *url.URL
	// region is empty if the bucket's region must be looked up from AWS.
	region string
	lookup minio.BucketLookupType
}

func environmentRegion() string {
	return cmp.Or(os.Getenv("AWS_REGION"), os.Getenv("AWS_DEFAULT_REGION"))
}

func connectionOf(t backuptarget.Target) (connection, error) {
	u, err := url.Parse(cmp.Or(t.Endpoint, os.Getenv("AWS_ENDPOINT_URL_S3"), os.Getenv("AWS_ENDPOINT_URL"), amazon))
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Host == "" || strings.Trim(u.Path, "/") != "" {
		return connection{}, errors.New("AWS_ENDPOINT_URL_S3 or AWS_ENDPOINT_URL must be http://host:port or https://host:port")
	}
	c := connection{endpoint: u, region: cmp.Or(t.Region, s3utils.GetRegionFromURL(*u), environmentRegion())}
	if c.region == "" && !s3utils.IsAmazonEndpoint(*u) {
		c.region = anyRegion
	}
	switch t.Addressing {
	case "path":
		c.lookup = minio.BucketLookupPath
	case "virtual":
		c.lookup = minio.BucketLookupDNS
	}
	return c, nil
}

// newTransport returns the HTTP transport for S3. If AWS_CA_BUNDLE is set, the transport trusts the
// certificates in that file instead of the system's.
func newTransport() (*http.Transport, error) {
	transport, err := minio.DefaultTransport(true)
	if err != nil {
		return nil, err
	}
	path := os.Getenv("AWS_CA_BUNDLE")
	if path == "" {
		system, err := x509.SystemCertPool()
		if err != nil || system.Equal(x509.NewCertPool()) {
			transport.TLSClientConfig.RootCAs, err = builtInRoots()
		}
		return transport, err
	}
	pem, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("AWS_CA_BUNDLE: %w", err)
	}
	pem, _ = io.ReadAll(textutil.UTF8Reader(bytes.NewReader(pem))) // the decoders replace invalid input
	transport.TLSClientConfig.RootCAs = x509.NewCertPool()
	if !transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("AWS_CA_BUNDLE: %s has no certificate in PEM format", path)
	}
	return transport, nil
}

// builtInRoots returns Mozilla's root certificates, for systems that have none, such as kvd's
// images. Importing package fallback instead would make the client and peer ports trust them too
// if no CA is configured.
var builtInRoots = sync.OnceValues(func() (*x509.CertPool, error) {
	pool := x509.NewCertPool()
	for root := range bundle.Roots() {
		cert, err := x509.ParseCertificate(root.Certificate)
		if err != nil {
			return nil, fmt.Errorf("parse a built-in root certificate: %w", err)
		}
		pool.AddCertWithConstraint(cert, root.Constraint)
	}
	return pool, nil
})

// credentialsFor returns the S3 credentials from the environment or the AWS credentials file. It
// contacts AWS STS only if the backup URL asks for web identity, and never contacts a metadata
// service.
func credentialsFor(ctx context.Context, t backuptarget.Target, transport http.RoundTripper, timing timing) (*credentials.Credentials, error) {
	if t.Credentials != backuptarget.WebIdentity {
		creds := credentials.New(accessKeys{})
		_, err := creds.GetWithContext(&credentials.CredContext{})
		return creds, err
	}
	role, tokenFile := os.Getenv("AWS_ROLE_ARN"), os.Getenv("AWS_WEB_IDENTITY_TOKEN_FILE")
	if role == "" || tokenFile == "" {
		return nil, errors.New("credentials=web-identity needs AWS_ROLE_ARN and AWS_WEB_IDENTITY_TOKEN_FILE in the environment")
	}
	creds := credentials.New(&credentials.STSWebIdentity{
		Client: &http.Client{Transport: transport, Timeout: callTimeout}, STSEndpoint: stsEndpoint(), RoleARN: role,
		GetWebIDTokenExpiry: func() (*credentials.WebIdentityToken, error) {
			token, err := os.ReadFile(tokenFile) // each time, because Kubernetes rotates it
			if err != nil {
				return nil, permanent{err}
			}
			return &credentials.WebIdentityToken{Token: strings.TrimSpace(string(token))}, nil
		},
	})
	if err := timing.retry(ctx, fewAttempts, func() error {
		_, err := creds.GetWithContext(&credentials.CredContext{})
		return err
	}); err != nil {
		return nil, fmt.Errorf("cannot assume the role %s by web identity: %w", role, err)
	}
	return creds, nil
}

// stsEndpoint returns the URL of the AWS Security Token Service. It depends only on the
// environment, so that a backup URL cannot redirect the member's web identity token to another
// server.
func stsEndpoint() string {
	regional := "https://sts.amazonaws.com"
	if region := environmentRegion(); strings.HasPrefix(region, "cn-") {
		regional = "https://sts." + region + ".amazonaws.com.cn"
	} else if region != "" {
		regional = "https://sts." + region + ".amazonaws.com"
	}
	return cmp.Or(os.Getenv("AWS_ENDPOINT_URL_STS"), os.Getenv("AWS_ENDPOINT_URL"), regional)
}

func openBucket(ctx context.Context, t backuptarget.Target, timing timing) (*bucket, error) {
	transport, err := newTransport()
	if err != nil {
		return nil, err
	}
	return openBucketWith(ctx, t, timing, transport)
}

func openBucketWith(ctx context.Context, t backuptarget.Target, timing timing, transport http.RoundTripper) (*bucket, error) {
	c, err := connectionOf(t)
	if err != nil {
		return nil, err
	}
	creds, err := credentialsFor(ctx, t, transport, timing)
	if err != nil {
		return nil, err
	}
	b := &bucket{name: t.Bucket, timing: timing, partBytes: minPartBytes}
	if t.Prefix != "" {
		b.prefix = t.Prefix + "/"
	}
	switch t.SSE {
	case backuptarget.SSES3:
		b.sse = encrypt.NewSSE()
	case backuptarget.SSEKMS:
		if b.sse, err = encrypt.NewSSEKMS(t.KMSKey, nil); err != nil {
			return nil, err
		}
	}
	open := func() error {
		b.endpoint, b.options = c.endpoint.Host, minio.Options{
			Creds: creds, Secure: c.endpoint.Scheme == "https", Region: c.region, BucketLookup: c.lookup,
			Transport: regionTransport{transport, creds}, MaxRetries: 1,
		}
		if b.core, err = newCore(b.endpoint, b.options); err != nil {
			return err
		}
		// Test access by listing one object. Unlike HeadBucket, that works under an access policy
		// that is limited to the prefix.
		_, err := b.listPage(ctx, fewAttempts, "", "", 1)
		return err
	}
	err = open()
	var response minio.ErrorResponse
	if errors.As(err, &response) && t.Region == "" && response.Region != "" && response.Region != c.region {
		c.region = response.Region // the environment names the member's region, and the bucket is in another one
		err = open()
	}
	switch {
	case err == nil:
		return b, nil
	case errors.As(err, &response) && response.Code == minio.NoSuchBucket:
		return nil, fmt.Errorf("there is no bucket %s at %s", t.Bucket, c.endpoint)
	}
	return nil, b.explain("list objects", err)
}

func newCore(endpoint string, options minio.Options) (*minio.Core, error) {
	core, err := minio.NewCore(endpoint, &options)
	if err == nil {
		// Use dual-stack (IPv4 and IPv6) host names only if the configured endpoint is dual-stack.
		// minio-go uses them by default, but AWS VPC endpoints do not serve them.
		core.SetS3EnableDualstack(strings.Contains(endpoint, ".dualstack."))
	}
	return core, err
}

var errNoCredentials = errors.New("there are no credentials for the bucket here")

// accessKeys is a credentials.Provider of the keys in the environment or in the shared credentials
// file. minio-go's provider for that file is not used, because it also runs the program or calls
// the SSO portal that a profile names.
type accessKeys struct{}

// RetrieveWithCredContext implements credentials.Provider.
func (accessKeys) RetrieveWithCredContext(cc *credentials.CredContext) (credentials.Value, error) {
	keys, err := new(credentials.EnvAWS).RetrieveWithCredContext(cc)
	switch {
	case keys.AccessKeyID == "" && keys.SecretAccessKey == "":
		keys, err = readSharedKeys()
	case keys.AccessKeyID == "" || keys.SecretAccessKey == "":
		err = errors.New("the environment has only one of the two keys")
	}
	if err != nil {
		return keys, permanent{fmt.Errorf("%w: %w. Set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, name a file with both keys "+
			"in AWS_SHARED_CREDENTIALS_FILE, or add credentials=web-identity to the URL", errNoCredentials, err)}
	}
	return keys, nil
}

// Retrieve implements credentials.Provider.
func (a accessKeys) Retrieve() (credentials.Value, error) { return a.RetrieveWithCredContext(nil) }

// IsExpired implements credentials.Provider. The file is read for each request, so that rotated
// keys take effect at once.
func (accessKeys) IsExpired() bool { return true }

// readSharedKeys returns the keys of the selected profile in the shared credentials file.
func readSharedKeys() (credentials.Value, error) {
	path := os.Getenv("AWS_SHARED_CREDENTIALS_FILE")
	if path == "" {
		home, err := os.UserHomeDir()
		if err != nil {
			return credentials.Value{}, err
		}
		path = filepath.Join(home, ".aws", "credentials")
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return credentials.Value{}, err
	}
	file, err := ini.Load(text)
	if err != nil { // the parser's error quotes the line, which may hold a secret
		return credentials.Value{}, fmt.Errorf("%s has a line that is neither [profile] nor key = value", path)
	}
	name := cmp.Or(os.Getenv("AWS_PROFILE"), "default")
	profile, err := file.GetSection(name)
	if err != nil {
		return credentials.Value{}, fmt.Errorf("%s has no profile %q", path, name)
	}
	keys := credentials.Value{
		AccessKeyID:     profile.Key("aws_access_key_id").String(),
		SecretAccessKey: profile.Key("aws_secret_access_key").String(),
		SessionToken:    profile.Key("aws_session_token").String(),
		SignerType:      credentials.SignatureV4,
	}
	if keys.AccessKeyID == "" || keys.SecretAccessKey == "" {
		return credentials.Value{}, fmt.Errorf("profile %q in %s needs aws_access_key_id and aws_secret_access_key, "+
			"because kvd uses neither credential_process nor SSO", name, path)
	}
	return keys, nil
}

var (
	// fallbackHost matches the hosts that minio-go uses for Amazon regions that it does not know.
	fallbackHost = regexp.MustCompile(`^((?:.+\.)?s3\.(?:dualstack\.)?)us-east-1\.amazonaws\.com$`)
	// signedRegion finds the name of an Amazon region in an Authorization header.
	signedRegion = regexp.MustCompile(`/\d{8}/([a-z]{2}(?:-[a-z]+)+-\d+)/s3/aws4_request`)
)

// regionTransport redirects each request to the AWS region that it is signed for. It is needed
// because minio-go replaces an AWS endpoint with one from its own table, uses us-east-1 for regions
// that the table lacks, and has no option to prevent that.
type regionTransport struct {
	http.RoundTripper
	creds *credentials.Credentials
}

// RoundTrip implements http.RoundTripper.
func (t regionTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	host, region := fallbackHost.FindStringSubmatch(req.URL.Host), signedRegion.FindStringSubmatch(req.Header.Get("Authorization"))
	if host == nil || region == nil || region[1] == anyRegion {
		return t.RoundTripper.RoundTrip(req)
	}
	keys, err := t.creds.GetWithContext(&credentials.CredContext{})
	if err != nil {
		if req.Body != nil {
			_ = req.Body.Close() // a RoundTripper must close it
		}
		return nil, err
	}
	req = req.Clone(req.Context())
	req.Host = host[1] + region[1] + ".amazonaws.com"
	if strings.HasPrefix(region[1], "cn-") {
		req.Host += ".cn"
	}
	req.URL.Host = req.Host
	// Sign the request again, because the signature covers the host.
	return t.RoundTripper.RoundTrip(signer.SignV4(*req, keys.AccessKeyID, keys.SecretAccessKey, keys.SessionToken, region[1]))
}

package store

import (
	"net/http"
	"regexp"
	"strings"

	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/minio/minio-go/v7/pkg/signer"
)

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
	if req.Host = host[1] + region[1] + ".amazonaws.com"; strings.HasPrefix(region[1], "cn-") {
		req.Host += ".cn"
	}
	req.URL.Host = req.Host
	// Sign the request again, because the signature covers the host.
	return t.RoundTripper.RoundTrip(signer.SignV4(*req, keys.AccessKeyID, keys.SecretAccessKey, keys.SessionToken, region[1]))
}

package backuptarget

import (
	"errors"
	"fmt"
	"maps"
	"net/url"
	"path"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// Target is the location of a backup: a directory, or a prefix in an S3 bucket.
type Target struct {
	// Directory is an absolute path. It is empty if the target is a bucket.
	Directory string

	Bucket string
	// Prefix is the common prefix of the backup's object names in the bucket, without leading or
	// trailing slashes.
	Prefix string
	// Endpoint is the URL of the S3 server. If it is empty, the environment's endpoint or AWS is
	// used.
	Endpoint string
	Region   string
	// Addressing is the S3 addressing style: "path", "virtual", or empty to choose one based on the
	// endpoint.
	Addressing string
	// SSE requests server-side encryption: SSES3, SSEKMS, or empty for the bucket's default. KMSKey
	// is the key for SSEKMS.
	SSE, KMSKey string
	// Credentials selects how to authenticate to S3. It is the constant WebIdentity, or empty to
	// use access keys from the environment or the AWS credentials file.
	Credentials string
}

// These are the allowed values of the S3 URL options sse and credentials.
const (
	SSES3       = "AES256"
	SSEKMS      = "aws:kms"
	WebIdentity = "web-identity"
)

// option is a query parameter of an S3 URL. values lists the allowed values, or is nil if any value
// is allowed.
type option struct {
	field  *string
	values []string
}

func (t *Target) options() map[string]option {
	return map[string]option{
		"endpoint": {&t.Endpoint, nil}, "region": {&t.Region, nil}, "addressing": {&t.Addressing, []string{"path", "virtual"}},
		"sse": {&t.SSE, []string{SSES3, SSEKMS}}, "sse-kms-key-id": {&t.KMSKey, nil}, "credentials": {&t.Credentials, []string{WebIdentity}},
	}
}

// maxLength is the maximum length of a backup URL, in bytes.
const maxLength = 1024

// Schemes describes the supported forms of a backup URL, for use in messages.
const Schemes = "file:///directory or s3://bucket/prefix"

var bucketName = regexp.MustCompile(`^[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]$`)

// Parse reads a URL such as file:///mnt/backups/store, or
// s3://bucket/store?endpoint=https://s3.example.com&region=eu-1.
func Parse(text string) (Target, error) {
	if len(text) > maxLength {
		return Target{}, fmt.Errorf("the backup URL has %d bytes; the limit is %d", len(text), maxLength)
	}
	if strings.ContainsFunc(text, unicode.IsControl) {
		return Target{}, fmt.Errorf("the backup URL %q has control characters", text)
	}
	u, err := url.Parse(text)
	if err != nil {
		// Do not include url.Parse's error. It quotes the URL, which may contain a password.
		return Target{}, fmt.Errorf("the backup URL cannot be parsed: it has to be %s", Schemes)
	}
	if u.User != nil {
		return Target{}, errors.New("a backup URL holds no credentials: each member reads its own from its environment or a file")
	}
	switch {
	case u.Fragment != "":
		err = errors.New("it contains a #")
	case u.Scheme == "file":
		return directory(u)
	case u.Scheme == "s3":
		return bucket(u)
	default:
		err = fmt.Errorf("it has to be %s", Schemes)
	}
	return Target{}, fmt.Errorf("%q is not a valid backup URL: %w", text, err)
}

func directory(u *url.URL) (Target, error) {
	switch {
	case u.Host != "" && u.Host != "localhost":
		return Target{}, fmt.Errorf("%q names a host: the directory begins after three slashes, as in file:///mnt/backups", u.String())
	case !path.IsAbs(u.Path) || path.Clean(u.Path) == "/":
		return Target{}, fmt.Errorf("%q names no directory, as in file:///mnt/backups", u.String())
	case u.RawQuery != "":
		return Target{}, fmt.Errorf("%q has options, which only S3 URLs take", u.String())
	}
	return Target{Directory: path.Clean(u.Path)}, nil
}

func bucket(u *url.URL) (Target, error) {
	t := Target{Bucket: u.Host, Prefix: strings.Trim(path.Clean("/"+u.Path), "/")}
	if !bucketName.MatchString(t.Bucket) || strings.Contains(t.Bucket, "..") {
		return Target{}, fmt.Errorf("%q is not a valid bucket name, in %q", t.Bucket, u.String())
	}
	options, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return Target{}, fmt.Errorf("the options of the backup URL cannot be parsed: %w", err)
	}
	known := t.options()
	for name, values := range options {
		o, ok := known[name]
		switch {
		case !ok || len(values) != 1:
			return Target{}, fmt.Errorf("the option %q of the backup URL is unknown or repeated; the options are %s",
				name, strings.Join(slices.Sorted(maps.Keys(known)), ", "))
		case o.values != nil && !slices.Contains(o.values, values[0]):
			return Target{}, fmt.Errorf("the option %s of the backup URL has to be %s", name, strings.Join(o.values, " or "))
		}
		*o.field = values[0]
	}
	if t.KMSKey != "" && t.SSE != SSEKMS {
		return Target{}, errors.New("the option sse-kms-key-id of the backup URL needs sse=" + SSEKMS)
	}
	t.Endpoint = strings.TrimSuffix(t.Endpoint, "/")
	if t.Endpoint != "" {
		e, err := url.Parse(t.Endpoint)
		if err != nil || (e.Scheme != "http" && e.Scheme != "https") || e.Host == "" || e.User != nil || e.Path != "" || e.RawQuery != "" || e.Fragment != "" {
			return Target{}, errors.New("the endpoint in the backup URL has to be http://host:port or https://host:port")
		}
	}
	return t, nil
}

// String returns the target as a URL that Parse accepts.
func (t Target) String() string {
	if t.Directory != "" {
		return (&url.URL{Scheme: "file", Path: t.Directory}).String()
	}
	u := url.URL{Scheme: "s3", Host: t.Bucket}
	if t.Prefix != "" {
		u.Path = "/" + t.Prefix
	}
	options := url.Values{}
	for name, o := range t.options() {
		if *o.field != "" {
			options.Set(name, *o.field)
		}
	}
	u.RawQuery = options.Encode()
	return u.String()
}

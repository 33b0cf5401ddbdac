package backuptarget

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFileAndS3BackupURLsParseAndRoundTrip(t *testing.T) {
	for text, want := range map[string]Target{
		"file:///mnt/backups/store":   {Directory: "/mnt/backups/store"},
		"file:///mnt//backups/x/../y": {Directory: "/mnt/backups/y"},
		"file:///with%20space/ä":      {Directory: "/with space/ä"},
		"s3://bucket":                 {Bucket: "bucket"},
		"s3://bucket/a/b/":            {Bucket: "bucket", Prefix: "a/b"},
		"s3://my.bucket-1/store?endpoint=http://127.0.0.1:8333&region=eu-1": {
			Bucket: "my.bucket-1", Prefix: "store", Endpoint: "http://127.0.0.1:8333", Region: "eu-1"},
	} {
		got, err := Parse(text)
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
		again, err := Parse(got.String())
		require.NoError(t, err, got.String())
		require.Equal(t, want, again, text)
	}
}

func TestParseRejectsInvalidBackupURLs(t *testing.T) {
	for text, wrong := range map[string]string{
		"":                                  "it has to be",
		"/mnt/backups":                      "it has to be",
		"gs://bucket/x":                     "it has to be",
		"file://mnt/backups":                "names a host",
		"file:///":                          "names no directory",
		"file:backups":                      "names no directory",
		"file:///mnt?x=1":                   "has options",
		"file:///mnt\n":                     "control characters",
		"s3:///store":                       "not a valid bucket name",
		"s3://Bucket/store":                 "not a valid bucket name",
		"s3://key:secret@bucket/x":          "no credentials",
		"s3://bucket/x?endpoint=10.0.0.1":   "has to be http",
		"s3://bucket/x?secret=1":            "unknown or repeated",
		"s3://bucket/x?sse=yes":             "AES256 or aws:kms",
		"s3://bucket/x?sse-kms-key-id=k":    "needs sse=",
		"s3://bucket/x#y":                   "contains a #",
		"s3://bucket/%zz":                   "cannot be parsed",
		"s3://bucket/x?endpoint=ftp://host": "has to be http",
	} {
		_, err := Parse(text)
		require.ErrorContains(t, err, wrong, text)
		require.NotContains(t, err.Error(), "secret@", "a password is not repeated")
	}
}

package store

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/minio/minio-go/v7/pkg/credentials"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/config/backuptarget"
)

func TestAccessKeysComeOnlyFromTheEnvironmentOrOneFile(t *testing.T) {
	cleanEnvironment(t)
	dir := t.TempDir()
	file, ran := filepath.Join(dir, "credentials"), filepath.Join(dir, "ran")
	write := func(text string) { require.NoError(t, os.WriteFile(file, []byte(text), 0o600)) }
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", file)
	t.Setenv("HOME", file) // not a directory, so even root cannot read ~/.aws/config
	load := func() (*credentials.Credentials, error) {
		return credentialsFor(t.Context(), backuptarget.Target{}, nil, timing{})
	}

	_, err := load()
	require.ErrorIs(t, err, os.ErrNotExist)
	for text, want := range map[string]string{
		"[other]":                                      `no profile "default"`,
		"[default]\nhidden":                            "neither [profile] nor key = value",
		"[default]\naws_access_key_id = a":             "needs aws_access_key_id and aws_secret_access_key",
		"[default]\nsso_role_name = r":                 "nor SSO",
		"[default]\ncredential_process = touch " + ran: "neither credential_process",
	} {
		write(text)
		_, err := load()
		require.ErrorContains(t, err, want)
		require.NotContains(t, err.Error(), "hidden")
	}
	require.NoFileExists(t, ran)

	write("[default]\naws_access_key_id = old\naws_secret_access_key = s")
	creds, err := load()
	require.NoError(t, err)
	write("[default]\naws_access_key_id = rotated\naws_secret_access_key = s")
	keys, err := creds.GetWithContext(&credentials.CredContext{})
	require.NoError(t, err)
	require.Equal(t, "rotated", keys.AccessKeyID)

	t.Setenv("AWS_ACCESS_KEY_ID", "half")
	_, err = load()
	require.ErrorContains(t, err, "only one of the two keys")
}

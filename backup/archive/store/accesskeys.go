package store

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/minio/minio-go/v7/pkg/credentials"
	"gopkg.in/ini.v1"
)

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

package pki

import (
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/internal/passwords"
)

// AddUser issues a user's certificate. If the user has one, the error matches fs.ErrExist.
func (d *Directory) AddUser(name string, validity time.Duration) error {
	return d.addUser(name, false, validity)
}

// AddJSONClient is like AddUser, but the certificate has no common name, because the JSON gateway
// rejects certificates that have one. The client must therefore log in with a password.
func (d *Directory) AddJSONClient(name string, validity time.Duration) error {
	return d.addUser(name, true, validity)
}

func (d *Directory) addUser(name string, jsonClient bool, validity time.Duration) error {
	if err := checkName("user", name); err != nil {
		return err
	}
	return d.createUser(d.join(usersDir, name), validity, d.userLeaf(name, jsonClient))
}

// createUser creates a user's directory, unless a deleted user had the same name. That user's
// certificate cannot be revoked, so it would get the permissions of the new user.
func (d *Directory) createUser(dir string, validity time.Duration, l leaf) error {
	name := filepath.Base(dir)
	used := filepath.Join(filepath.Dir(dir), ".used-"+name)
	err := createDir(dir, func(staging string) error {
		if _, err := os.Lstat(used); err == nil {
			return fmt.Errorf("a deleted user had the name %s, and its certificate would get the new user's permissions: "+
				"choose another name. If no copy of that user's key exists, delete %s to reuse the name", name, used)
		}
		return d.issue(staging, validity, l)
	})
	if err != nil {
		return err
	}
	return diskutil.WriteAtomically(used, nil)
}

// IsJSONClient reports whether the user has a readable certificate without a common name.
func (d *Directory) IsJSONClient(name string) bool {
	p, err := loadPair(d.join(usersDir, name, clientPair))
	return err == nil && p.certificate.Subject.CommonName == ""
}

// PasswordFile returns the path of a JSON client's password.
func (d *Directory) PasswordFile(name string) string { return d.join(usersDir, name, passwordFile) }

// Password returns a JSON client's password. It generates one if the password file is missing.
func (d *Directory) Password(name string) (string, error) {
	path := d.PasswordFile(name)
	if _, err := os.Lstat(path); os.IsNotExist(err) {
		if err := diskutil.WriteAtomically(path, []byte(rand.Text())); err != nil {
			return "", err
		}
	}
	return passwords.ReadFile(path)
}

func (d *Directory) userLeaf(name string, jsonClient bool) leaf {
	subject := pkix.Name{CommonName: name}
	if jsonClient {
		subject = pkix.Name{OrganizationalUnit: []string{name}}
	}
	return leaf{clientPair, clientCAFile, d.clientCA, d.clientCA, subject, nil, []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
}

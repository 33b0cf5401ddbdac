package backuptarget

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"filippo.io/age"
	"filippo.io/age/agessh"
	"golang.org/x/crypto/ssh"

	"github.com/kvd-io/kvd/internal/textutil"
)

// maxFile is the maximum size of a key file, in bytes.
const maxFile = 1 << 20

var (
	// ErrNoKey means that a file is encrypted and no key was given.
	ErrNoKey = errors.New("it is encrypted: give the private key file with --identity")
	// ErrOtherKey means that none of the given keys can decrypt the file.
	ErrOtherKey = errors.New("it is encrypted to other keys than those given with --identity")
)

// Identities holds the private keys that decrypt a backup.
type Identities struct{ all []age.Identity }

// ReadIdentities reads age or SSH private key files. It returns nil if paths is empty. It calls ask
// to get the passphrase of a protected key.
func ReadIdentities(paths []string, ask func(path string) ([]byte, error)) (*Identities, error) {
	if len(paths) == 0 {
		return nil, nil
	}
	i := &Identities{}
	for _, path := range paths {
		text, err := ReadKeyText(path)
		if err != nil {
			return nil, err
		}
		some, err := parseIdentities(text, func() ([]byte, error) { return ask(path) })
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		i.all = append(i.all, some...)
	}
	return i, nil
}

// ReadKeyText reads a key file. It accepts a byte order mark and UTF-16, which some systems write.
func ReadKeyText(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()
	text, err := io.ReadAll(textutil.UTF8Reader(io.LimitReader(f, maxFile)))
	if err != nil {
		return "", fmt.Errorf("read %s: %w", path, err)
	}
	return string(text), nil
}

func parseIdentities(text string, ask func() ([]byte, error)) ([]age.Identity, error) {
	switch trimmed := strings.TrimSpace(text); {
	case strings.HasPrefix(trimmed, "age-encryption.org/") || strings.HasPrefix(trimmed, "-----BEGIN AGE ENCRYPTED FILE"):
		return nil, errors.New("the key file is itself encrypted: decrypt it first with age -d")
	case strings.HasPrefix(trimmed, "-----BEGIN"):
		one, err := parseSSH([]byte(trimmed+"\n"), ask)
		return []age.Identity{one}, err
	}
	var all []age.Identity
	line := 0
	for part := range strings.Lines(text) {
		line++
		part, _, _ = strings.Cut(part, "#")
		if part = strings.TrimSpace(part); part == "" {
			continue
		}
		some, err := age.ParseIdentities(strings.NewReader(part))
		switch {
		case strings.HasPrefix(part, "age1") || strings.HasPrefix(part, "ssh-"):
			return nil, fmt.Errorf("line %d has a public key: reading a backup needs the private key, which begins with AGE-SECRET-KEY-", line)
		case err != nil:
			return nil, fmt.Errorf("line %d has no private key that can be read: age keys begin with AGE-SECRET-KEY-", line)
		}
		all = append(all, some...)
	}
	if len(all) == 0 {
		return nil, errors.New("the file has no private key")
	}
	return all, nil
}

func parseSSH(text []byte, ask func() ([]byte, error)) (age.Identity, error) {
	text = bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
	one, err := agessh.ParseIdentity(text)
	var locked *ssh.PassphraseMissingError
	if !errors.As(err, &locked) {
		return one, err
	}
	if locked.PublicKey == nil {
		return nil, errors.New("the key has a passphrase and an old format: convert it with ssh-keygen -p -f FILE")
	}
	return agessh.NewEncryptedSSHIdentity(locked.PublicKey, text, ask)
}

// Reader returns a reader that decrypts r. It returns ErrNoKey if i is nil, and ErrOtherKey if none
// of the keys fits.
func (i *Identities) Reader(r io.Reader) (io.Reader, error) {
	if i == nil {
		return nil, ErrNoKey
	}
	plain, err := age.Decrypt(r, i.all...)
	if _, ok := errors.AsType[*age.NoIdentityMatchError](err); ok {
		return nil, ErrOtherKey
	}
	return plain, err
}

package backuptarget

import (
	"errors"
	"fmt"
	"io"
	"strings"

	"filippo.io/age"
	"filippo.io/age/agessh"
)

const (
	// maxKeys is the maximum number of public keys for one backup.
	maxKeys = 20
	// chunkBytes is the chunk size of the age encryption format, and chunkOverhead is the number of
	// bytes that encryption adds to each chunk.
	chunkBytes, chunkOverhead = 64 << 10, 16
)

// Recipients are the public keys that a backup is encrypted for.
type Recipients struct {
	all   []age.Recipient
	texts []string
}

// ParseRecipients reads public keys that are separated by commas or line breaks, as in the cluster
// setting. It returns nil if there are none. Comments after a # or after an SSH key extend to the
// end of their line.
func ParseRecipients(text string) (*Recipients, error) {
	var keys []string
	for line := range strings.Lines(text) {
		line, _, _ = strings.Cut(line, "#")
		for key := range strings.SplitSeq(line, ",") {
			keys = append(keys, key)
			if fields := strings.Fields(key); len(fields) > 2 && strings.HasPrefix(fields[0], "ssh-") {
				break
			}
		}
	}
	return parseKeys(keys)
}

// ParseRecipientsFile reads a recipients file as age does: each line is empty, a comment that
// starts with #, or one key.
func ParseRecipientsFile(text string) (*Recipients, error) {
	var keys []string
	for line := range strings.Lines(text) {
		if !strings.HasPrefix(strings.TrimSpace(line), "#") {
			keys = append(keys, line)
		}
	}
	r, err := parseKeys(keys)
	if err == nil && r == nil {
		err = errors.New("the file has no public key")
	}
	return r, err
}

func parseKeys(keys []string) (*Recipients, error) {
	r := &Recipients{}
	for _, part := range keys {
		if part = strings.TrimSpace(part); part == "" {
			continue
		}
		one, text, err := parseRecipient(part)
		if err != nil {
			return nil, err
		}
		r.all, r.texts = append(r.all, one), append(r.texts, text)
	}
	if len(r.all) == 0 {
		return nil, nil
	}
	if len(r.all) > maxKeys {
		return nil, fmt.Errorf("%d public keys were given; the limit is %d", len(r.all), maxKeys)
	}
	// The age library cannot encrypt for some combinations of key types. Size runs a trial
	// encryption, which detects them.
	if _, err := r.Size(0); err != nil {
		return nil, fmt.Errorf("these public keys cannot be combined: %w", err)
	}
	return r, nil
}

func parseRecipient(text string) (r age.Recipient, normal string, err error) {
	switch {
	case strings.HasPrefix(strings.ToUpper(text), "AGE-SECRET-KEY-") || strings.Contains(text, "PRIVATE KEY"):
		return nil, "", errors.New("this is a private key: give the public key, which begins with age1 or ssh-")
	case strings.HasPrefix(text, "age1pq1"):
		r, err = age.ParseHybridRecipient(text)
	case strings.HasPrefix(text, "age1"):
		//lint:ignore SA1019 keys that a release accepted must keep working
		r, err = age.ParseX25519Recipient(text)
	case strings.HasPrefix(text, "ssh-"):
		fields := strings.Fields(text)
		text = strings.Join(fields[:min(len(fields), 2)], " ") // drop the SSH key's comment
		//lint:ignore SA1019 keys that a release accepted must keep working
		r, err = agessh.ParseRecipient(text)
	default:
		return nil, "", fmt.Errorf("%.40q is not a public key: age keys begin with age1, and SSH keys with ssh-", text)
	}
	if err != nil {
		return nil, "", fmt.Errorf("the public key %.40q cannot be read: %w", text, err)
	}
	return r, text, nil
}

// String formats the keys in the form that ParseRecipients accepts.
func (r *Recipients) String() string {
	if r == nil {
		return ""
	}
	return strings.Join(r.texts, ",")
}

// Len returns the number of keys.
func (r *Recipients) Len() int {
	if r == nil {
		return 0
	}
	return len(r.all)
}

// Writer returns a writer that encrypts its input and writes the result to w. The caller must close
// it.
func (r *Recipients) Writer(w io.Writer) (io.WriteCloser, error) { return age.Encrypt(w, r.all...) }

// Size returns the encrypted size of a plaintext of the given size.
func (r *Recipients) Size(plain int64) (int64, error) {
	var empty counter
	w, err := r.Writer(&empty)
	if err == nil {
		err = w.Close()
	}
	// Even an empty plaintext is encrypted as one chunk.
	chunks := max((plain+chunkBytes-1)/chunkBytes, 1)
	return int64(empty) + plain + (chunks-1)*chunkOverhead, err
}

type counter int64

func (c *counter) Write(b []byte) (int, error) {
	*c += counter(len(b))
	return len(b), nil
}

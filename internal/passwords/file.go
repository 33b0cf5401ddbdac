package passwords

import (
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/kvd-io/kvd/internal/textutil"
)

const (
	// maxPasswordBytes is the length of the longest password that bcrypt accepts.
	maxPasswordBytes = 72
	maxFileBytes     = 4 << 10
)

// ReadFile returns the single line of a file, without a byte-order mark or line ending.
func ReadFile(path string) (string, error) {
	file, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer file.Close()
	content, err := io.ReadAll(textutil.UTF8Reader(io.LimitReader(file, maxFileBytes)))
	if err != nil {
		return "", err
	}
	password := strings.TrimRight(string(content), "\r\n")
	switch {
	case password == "":
		return "", fmt.Errorf("%s is empty: write the password into it", path)
	case strings.ContainsAny(password, "\r\n\x00"):
		return "", fmt.Errorf("%s is not a single line of text: write only the password into it", path)
	case len(password) > maxPasswordBytes:
		return "", fmt.Errorf("the password in %s is too long: use at most %d bytes", path, maxPasswordBytes)
	}
	return password, nil
}

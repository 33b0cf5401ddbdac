package node

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/internal/disk/durable"
)

// domainsName is the file in the data directory that lists each --tenant-domain that the host has
// had, one per line. It may be missing, and older releases ignore it.
const domainsName = "tenant-domains"

// RecordDomain adds the current --tenant-domain, which may be empty, to the host's list. It returns
// the other domains on the list, which the tenants' clients may still use.
func RecordDomain(dataDir, current string) (former []string, err error) {
	path := filepath.Join(dataDir, domainsName)
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("cannot read the former tenant domains: %w", err)
	}
	all := strings.Fields(string(text))
	if current != "" && !slices.Contains(all, current) {
		err = durable.WriteFile(path, []byte(strings.Join(append(all, current), "\n")+"\n"))
		if err != nil {
			err = fmt.Errorf("cannot record the tenant domain: %w", err)
		}
		return all, err
	}
	return slices.DeleteFunc(all, func(domain string) bool { return domain == current }), nil
}

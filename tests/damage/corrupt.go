package damage

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// Store is the database of one replica.
type Store struct {
	Shard, Replica uint64
	// Dir is the directory of the store's files.
	Dir string
}

// Shards returns the shard replica stores in a member's data directory that have every kind of file
// to corrupt, sorted by path. That leaves out stores that are being copied or deleted.
func Shards(dataDir string) ([]Store, error) {
	found, err := filepath.Glob(filepath.Join(dataDir, "shards", "*-*", "data-*"))
	if err != nil {
		return nil, err
	}
	var all []Store
	for _, dir := range found {
		s := Store{Dir: dir}
		if _, err := fmt.Sscanf(filepath.Base(filepath.Dir(dir)), "%d-%d", &s.Shard, &s.Replica); err != nil || strings.HasSuffix(dir, "-ingest") {
			continue
		}
		lacks := func(part string) bool {
			paths, err := s.files(part)
			return err != nil || len(paths) == 0
		}
		if !slices.ContainsFunc([]string{table, manifest, manifestMarker, options}, lacks) {
			all = append(all, s)
		}
	}
	return all, nil
}

// Kind is a way to corrupt a store.
type Kind struct {
	Name    string
	corrupt func(s Store, rng *rand.Rand) error
}

// Kinds lists all ways to corrupt a store.
var Kinds = []Kind{
	{"a bit of a table", func(s Store, rng *rand.Rand) error {
		return s.change(rng, table, func(b []byte) []byte { b[rng.IntN(len(b))] ^= 1 << rng.IntN(8); return b })
	}},
	{"a block of a table", func(s Store, rng *rand.Rand) error {
		return s.change(rng, table, func(b []byte) []byte {
			at := rng.IntN(len(b)) &^ 4095
			clear(b[at:min(at+4096, len(b))])
			return b
		})
	}},
	{"a table cut short", func(s Store, rng *rand.Rand) error {
		return s.change(rng, table, func(b []byte) []byte { return b[:rng.IntN(len(b))] })
	}},
	{"a table missing", func(s Store, rng *rand.Rand) error { return s.remove(rng, table) }},
	{"two tables swapped", swap},
	{"a bit of the manifest", func(s Store, rng *rand.Rand) error {
		return s.change(rng, manifest, func(b []byte) []byte { b[rng.IntN(len(b))] ^= 1 << rng.IntN(8); return b })
	}},
	{"an empty manifest", func(s Store, rng *rand.Rand) error {
		return s.change(rng, manifest, func([]byte) []byte { return nil })
	}},
	{"the manifest missing", func(s Store, rng *rand.Rand) error { return s.remove(rng, manifest) }},
	{"the marker of the manifest missing", func(s Store, rng *rand.Rand) error { return s.remove(rng, manifestMarker) }},
	{"garbled options", func(s Store, rng *rand.Rand) error {
		return s.change(rng, options, func([]byte) []byte { return []byte("[Options]\n  bytes") })
	}},
	{"all files missing", func(s Store, _ *rand.Rand) error {
		return errors.Join(os.RemoveAll(s.Dir), os.Mkdir(s.Dir, 0o700))
	}},
}

// These substrings identify the kinds of files in a store by name.
const (
	table          = ".sst"
	manifest       = "MANIFEST"
	manifestMarker = "marker.manifest"
	options        = "OPTIONS"
)

// Spoil corrupts the store in the given way.
func (s Store) Spoil(k Kind, rng *rand.Rand) error {
	if err := k.corrupt(s, rng); err != nil {
		return fmt.Errorf("%s in %s: %w", k.Name, s.Dir, err)
	}
	return nil
}

// files returns the sorted paths of the store's non-empty files whose names contain the given
// substring. Pebble's marker files are a special case, because they are always empty. They are
// returned only if the substring starts with "marker".
func (s Store) files(part string) (paths []string, err error) {
	entries, err := os.ReadDir(s.Dir)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		info, err := e.Info()
		if err == nil && strings.Contains(e.Name(), part) && strings.HasPrefix(e.Name(), "marker") == strings.HasPrefix(part, "marker") &&
			(info.Size() > 0 || strings.HasPrefix(part, "marker")) {
			paths = append(paths, filepath.Join(s.Dir, e.Name()))
		}
	}
	slices.Sort(paths)
	return paths, nil
}

// pick chooses a file whose name contains part. For SSTables it picks a random file. For manifest,
// marker and options files it picks the newest, because Pebble uses only the newest.
func (s Store) pick(rng *rand.Rand, part string) (string, error) {
	paths, err := s.files(part)
	switch {
	case err != nil:
		return "", err
	case len(paths) == 0:
		return "", fmt.Errorf("no file %s", part)
	case part == table:
		return paths[rng.IntN(len(paths))], nil
	}
	return paths[len(paths)-1], nil
}

// change overwrites one file in place with the result of the change function.
func (s Store) change(rng *rand.Rand, part string, change func([]byte) []byte) error {
	path, err := s.pick(rng, part)
	if err != nil {
		return err
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	return os.WriteFile(path, change(b), 0o600)
}

func (s Store) remove(rng *rand.Rand, part string) error {
	path, err := s.pick(rng, part)
	if err != nil {
		return err
	}
	return os.Remove(path)
}

// swap overwrites a random SSTable of the store with an SSTable of a different size from any of the
// member's stores. If there is no such SSTable, it removes the file instead.
func swap(s Store, rng *rand.Rand) error {
	path, err := s.pick(rng, table)
	if err != nil {
		return err
	}
	others, err := filepath.Glob(filepath.Join(filepath.Dir(filepath.Dir(s.Dir)), "*-*", "data-*", "*"+table))
	if err != nil {
		return err
	}
	size := func(path string) int64 {
		info, err := os.Stat(path)
		if err != nil {
			return -1
		}
		return info.Size()
	}
	others = slices.DeleteFunc(others, func(o string) bool { return o == path || size(o) == size(path) })
	if len(others) == 0 {
		return os.Remove(path)
	}
	b, err := os.ReadFile(others[rng.IntN(len(others))])
	if err != nil {
		return err
	}
	return os.WriteFile(path, b, 0o600)
}

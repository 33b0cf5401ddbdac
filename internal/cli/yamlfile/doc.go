// Package yamlfile reads the small, hand-written YAML files of kvctl. It accepts the encodings and
// line endings that text editors produce. It rejects unknown keys, so that a typo never drops a
// setting silently.
package yamlfile

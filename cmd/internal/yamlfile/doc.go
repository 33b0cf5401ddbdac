// Package yamlfile reads the small YAML files that people write for kvctl. It accepts them as
// editors save them, and rejects unknown keys, so that a typo never drops a setting silently.
package yamlfile

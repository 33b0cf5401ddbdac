// Package history groups the code that reads earlier versions of keys and undoes changes. Package
// feature describes the subpackages.
package history

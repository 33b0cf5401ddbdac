// Package backup groups the code of snapshots and the continuous backup. The file formats are in
// the top-level package backup. Package feature describes the subpackages.
package backup

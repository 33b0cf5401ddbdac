// Package store keeps the files of a continuous backup in a directory or an S3 bucket.
//
// A file exists completely or not at all, and is durable once Put has returned. The package never
// writes outside its target. It never creates the target directory, so that a backup is not written
// to the mount point of an unmounted volume. Calls to S3 are retried, and downloads and listings
// resume after errors. No cloud metadata service is ever contacted.
package store

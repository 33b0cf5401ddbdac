// Package service declares the API that reports the health of the cluster, the versions of its
// members, and whether members are safe to stop. Status and safe-to-stop work without quorum.
package service

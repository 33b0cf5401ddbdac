// Package service declares the API through which an operator configures the continuous backup,
// flushes it, and adds a snapshot to it.
package service

// Package debug is the feature that serves profiles, request traces and the log level over HTTP.
// These concern the whole process, so a tenant must never serve them.
package debug

// Package service is the feature that reads keys as they were at an earlier revision or time. It
// applies the same permissions and rate limits as a range request.
package service

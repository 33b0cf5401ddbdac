// Package kubernetes tests that a Kubernetes API server's informers do not notice a change of its
// datastore. The API server's own storage layer, including its cache, runs while etcd is migrated
// to kvd behind a proxy, and while kvd replaces etcd in place. It is a separate module because of
// that storage layer's dependencies.
package kubernetes

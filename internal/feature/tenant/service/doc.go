// Package service declares the API that creates, changes, deletes and connects to tenants. Only
// the host cluster serves it, so its methods are charged to no tenant.
package service

// Package expiry measures what happens when many client leases expire at once: whether any expires
// early, how late the last one expires, and how unrelated writes are affected. `make
// bench-leases` runs it at full size, and tests/e2e at a reduced size.
package expiry

// Package migrate groups the code of live migrations, standby clusters and the proxy. Package
// feature describes the subpackages.
package migrate

package ownership

import (
	"math"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

// AuthExempt is the auth version of requests that need no permission.
const AuthExempt = math.MaxUint64

// AuthStandby is a bit of the auth version. It is set exactly while the cluster is a standby that
// follows a source cluster (see package authstate).
const AuthStandby = 1 << 62

// Standby reports whether the cluster was a standby when the sequencer produced s.
func (s Reading) Standby() bool { return s.AuthVersion&AuthStandby != 0 }

// AuthFenced is a bit of the auth version. From level 11 on, it is set while a migration's fence or
// cutover alarm is active, except on a standby. A gateway that has missed the alarm therefore has
// an outdated version, and its requests fail with ErrOldAuth.
const AuthFenced = 1 << 63

// ErrOldAuth means that users, roles or permissions have changed since the request was authorized.
// Nothing was written or returned, and the gateway authorizes and sends the request again. It is
// etcd's error for this case.
var ErrOldAuth = rpctypes.ErrGRPCAuthOldRevision

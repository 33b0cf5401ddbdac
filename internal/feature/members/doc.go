// Package members serves MemberAdmin, which has the membership changes that etcd's API lacks. Its
// methods require the root role, and are recorded in the audit log. The placement group decides
// whether a change is safe. A tenant must never serve this feature, because its hosts choose its
// members.
package members

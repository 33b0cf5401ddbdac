package remote

// HasPasswordHeader is the response header of Auth/UserGet that says whether the user has a
// password: "true" or "false". etcd does not send it.
const HasPasswordHeader = "kvd-has-password"

package tenantspec

// DeletedSuffix follows the name of a deleted tenant in reports. No valid name contains it.
const DeletedSuffix = " (deleted)"

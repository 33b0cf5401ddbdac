package pki

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"time"

	"github.com/kvd-io/kvd/config"
)

// TenantCA returns the path of a tenant's client CA certificate.
func (d *Directory) TenantCA(tenant string) string {
	return d.join(tenantsDir, tenant, tenantCAPair+".crt")
}

// TenantUserDir returns the directory with the files of a tenant's user.
func (d *Directory) TenantUserDir(tenant, user string) string {
	return d.join(tenantsDir, tenant, usersDir, user)
}

// AddTenant creates a tenant's client CA and a certificate from it for each user. It keeps the CA
// and the certificates that exist.
func (d *Directory) AddTenant(tenant string, users []string, validity time.Duration) error {
	if !config.IsLabel(tenant) {
		return fmt.Errorf("invalid tenant name %q: use up to 63 lowercase letters, digits and hyphens", tenant)
	}
	for _, user := range users {
		if err := checkName("user", user); err != nil {
			return err
		}
	}
	err := createDir(d.join(tenantsDir, tenant), func(staging string) error {
		_, err := createPair(filepath.Join(staging, tenantCAPair), caTemplate("tenant "+tenant), nil)
		return err
	})
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	ca, err := loadPair(d.join(tenantsDir, tenant, tenantCAPair))
	if err != nil {
		return err
	}
	for _, user := range users {
		err := d.createUser(d.TenantUserDir(tenant, user), validity, d.tenantLeaf(ca, user))
		if err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return nil
}

// tenantLeaf describes a certificate from a tenant's CA. The user still verifies the members with
// the cluster's CA.
func (d *Directory) tenantLeaf(ca *pair, user string) leaf {
	l := d.userLeaf(user, false)
	l.ca = ca
	return l
}

// addTenantLeaves adds the tenants' CAs by base name, and their users' certificates by directory.
func (d *Directory) addTenantLeaves(cas map[string]*pair, leaves map[string][]leaf) (tenants []string, err error) {
	if tenants, err = d.list(tenantsDir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for _, tenant := range tenants {
		base := d.join(tenantsDir, tenant, tenantCAPair)
		if cas[base], err = loadPair(base); err != nil {
			return nil, fmt.Errorf("nothing was renewed: %w; restore the file, or move %s away", err, filepath.Dir(base))
		}
		users, err := d.list(filepath.Join(tenantsDir, tenant, usersDir))
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		for _, user := range users {
			leaves[d.TenantUserDir(tenant, user)] = []leaf{d.tenantLeaf(cas[base], user)}
		}
	}
	return tenants, nil
}

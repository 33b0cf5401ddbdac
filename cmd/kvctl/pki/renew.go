package pki

import (
	"fmt"
	"path/filepath"
	"time"
)

// Renewal reports what Renew did.
type Renewal struct {
	// Users lists the users whose certificates were renewed. The certificates of all members are
	// always renewed.
	Users []string
	// Tenants lists the tenants whose users' certificates were renewed.
	Tenants []string
	Expiry  time.Time
	// CAs is set if a CA's certificate was extended.
	CAs bool
}

// Renew replaces every certificate with one that is valid for the given time. It keeps all keys, so
// old and new files work together in any mix, and an interrupted run can be repeated. If a CA would
// expire before the new certificates, Renew extends the CA's certificate too, with the same key.
func (d *Directory) Renew(validity time.Duration) (r Renewal, err error) {
	if r.Users, err = d.list(usersDir); err != nil {
		return r, err
	}
	leaves := map[string][]leaf{}
	for _, m := range d.Members {
		leaves[d.MemberDir(m.Name)] = d.memberLeaves(m)
	}
	for _, name := range r.Users {
		leaves[d.join(usersDir, name)] = []leaf{d.userLeaf(name, d.IsJSONClient(name))}
	}
	cas := map[string]*pair{d.join(clientCAPair): d.clientCA, d.join(peerCAPair): d.peerCA}
	if r.Tenants, err = d.addTenantLeaves(cas, leaves); err != nil {
		return r, err
	}
	// Load all certificates and keys first, so that nothing is changed if a file is missing.
	pairs := map[string]*pair{}
	for dir, all := range leaves {
		for _, l := range all {
			base := filepath.Join(dir, l.base)
			if pairs[base], err = loadPair(base); err != nil {
				return r, fmt.Errorf("nothing was renewed: %w; restore the file, or move %s away", err, dir)
			}
		}
	}
	r.Expiry = time.Now().Add(validity)
	for base, ca := range cas {
		if ca.certificate.NotAfter.After(r.Expiry) {
			continue
		}
		if ca.certificate.CheckSignatureFrom(ca.certificate) != nil {
			return r, fmt.Errorf("%s.crt expires on %s, and another CA has issued it: renew it there, or use fewer --days",
				base, ca.certificate.NotAfter.Format(time.DateOnly))
		}
		template := caTemplate("")
		template.RawSubject, template.SubjectKeyId = ca.certificate.RawSubject, ca.certificate.SubjectKeyId
		if err := ca.certify(base, template, nil); err != nil {
			return r, err
		}
		r.CAs = true
	}
	for dir, all := range leaves {
		for _, l := range all {
			base := filepath.Join(dir, l.base)
			if err := pairs[base].certify(base, l.template(validity), l.ca); err != nil {
				return r, err
			}
			if err := l.trusted.trust(filepath.Join(dir, l.caFile)); err != nil {
				return r, err
			}
		}
	}
	return r, nil
}

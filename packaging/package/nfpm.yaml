# The Debian and RPM packages. packaging/release.mk sets the variables.
name: kvd
version: ${RELEASE}
arch: ${ARCH}
platform: linux
section: database
priority: optional
maintainer: The kvd maintainers <kvd-io@users.noreply.github.com>
vendor: kvd
homepage: https://github.com/kvd-io/kvd
license: Apache-2.0
description: |
  Sharded key-value store with etcd's API
  kvd is compatible with etcd's v3 API and stores its keys in many raft groups
  instead of one. This package contains the server, kvd, and the client, kvctl,
  which extends etcdctl with commands for kvd's own features.

depends:
  - systemd

contents:
  - {src: "${TREE}/kvd", dst: /usr/bin/kvd, expand: true, file_info: {mode: 0755}}
  - {src: "${TREE}/kvctl", dst: /usr/bin/kvctl, expand: true, file_info: {mode: 0755}}
  - {src: packaging/package/kvd.service, dst: /usr/lib/systemd/system/kvd.service, file_info: {mode: 0644}}
  - {src: packaging/package/etcd-dropin.conf, dst: /usr/share/kvd/etcd-dropin.conf, file_info: {mode: 0644}}
  - {src: packaging/package/sysusers.conf, dst: /usr/lib/sysusers.d/kvd.conf, file_info: {mode: 0644}}
  - {src: packaging/package/tmpfiles.conf, dst: /usr/lib/tmpfiles.d/kvd.conf, file_info: {mode: 0644}}
  - {src: packaging/package/kvd.yaml, dst: /etc/kvd/kvd.yaml, type: config|noreplace, file_info: {mode: 0644}}
  - {src: packaging/package/copyright, dst: /usr/share/doc/kvd/copyright, packager: deb, file_info: {mode: 0644}}
  # Error messages and alerts cite pages such as docs/recovery.md.
  - {src: "${MANUAL}/doc", dst: /usr/share/doc/kvd, type: tree, expand: true}
  - {src: packaging/monitoring/kvd-alerts.yaml, dst: /usr/share/kvd/kvd-alerts.yaml, file_info: {mode: 0644}}
  - {src: packaging/monitoring/kvd-dashboard.json, dst: /usr/share/kvd/kvd-dashboard.json, file_info: {mode: 0644}}
  - {src: LICENSE, dst: /usr/share/licenses/kvd/LICENSE, type: license, packager: rpm, file_info: {mode: 0644}}
  - {src: "${MANUAL}/man/*.1.gz", dst: /usr/share/man/man1/, expand: true, file_info: {mode: 0644}}
  - {src: "${MANUAL}/man/kvd.8.gz", dst: /usr/share/man/man8/kvd.8.gz, expand: true, file_info: {mode: 0644}}
  - {src: "${MANUAL}/completions/kvd.bash", dst: /usr/share/bash-completion/completions/kvd, expand: true, file_info: {mode: 0644}}
  - {src: "${MANUAL}/completions/kvctl.bash", dst: /usr/share/bash-completion/completions/kvctl, expand: true, file_info: {mode: 0644}}
  - {src: "${MANUAL}/completions/kvd.zsh", dst: /usr/share/zsh/vendor-completions/_kvd, expand: true, packager: deb, file_info: {mode: 0644}}
  - {src: "${MANUAL}/completions/kvctl.zsh", dst: /usr/share/zsh/vendor-completions/_kvctl, expand: true, packager: deb, file_info: {mode: 0644}}
  - {src: "${MANUAL}/completions/kvd.zsh", dst: /usr/share/zsh/site-functions/_kvd, expand: true, packager: rpm, file_info: {mode: 0644}}
  - {src: "${MANUAL}/completions/kvctl.zsh", dst: /usr/share/zsh/site-functions/_kvctl, expand: true, packager: rpm, file_info: {mode: 0644}}
  - {src: "${MANUAL}/completions/kvd.fish", dst: /usr/share/fish/vendor_completions.d/kvd.fish, expand: true, file_info: {mode: 0644}}
  - {src: "${MANUAL}/completions/kvctl.fish", dst: /usr/share/fish/vendor_completions.d/kvctl.fish, expand: true, file_info: {mode: 0644}}

scripts:
  postinstall: packaging/package/postinstall.sh
  preremove: packaging/package/preremove.sh
  postremove: packaging/package/postremove.sh

rpm:
  group: Applications/Databases
  summary: Sharded key-value store with etcd's API
  buildhost: kvd

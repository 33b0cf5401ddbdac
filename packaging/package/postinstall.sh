#!/bin/sh
# Runs after the package's files are installed. Debian passes "configure" and the previous version;
# RPM passes the number of installed versions.
set -e

systemd-sysusers kvd.conf
# This may fail while a system image is being built. The directories are then created at boot.
systemd-tmpfiles --create kvd.conf || :

if [ -d /run/systemd/system ]; then
	systemctl daemon-reload
fi

# An upgrade needs a rolling restart, so the package does not restart a running member.
if [ -e /etc/systemd/system/etcd.service.d/kvd.conf ]; then
	echo "kvd runs as etcd.service on this machine. When the other members are healthy, run: systemctl restart etcd"
elif [ "$1" = configure ] && [ -z "$2" ] || [ "$1" = 1 ]; then
	if [ -e /var/lib/etcd ] || [ -e /etc/kubernetes/pki/etcd/peer.crt ]; then
		echo "kvd is installed. This machine has etcd's files. To replace etcd, follow /usr/share/doc/kvd/docs/replace-etcd.md"
	else
		echo "kvd is installed. Review /etc/kvd/kvd.yaml, then run: systemctl enable --now kvd"
	fi
elif [ -d /run/systemd/system ] && systemctl --quiet is-active kvd.service; then
	echo "kvd is still running the previous version. When the other members are healthy, run: systemctl restart kvd"
fi

#!/bin/sh
# Builds the disk of a Debian 13 server with Docker Engine in the current directory: disk.img, kernel, initrd, and the
# SSH key of root. The argument is the file system of the PostgreSQL image, which is copied to the disk.
# shellcheck disable=SC2016 # apt and mmdebstrap expand the quoted variables.
set -eu

mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
packages=linux-image-cloud-amd64,tiny-initramfs,systemd-sysv,udev,dbus,systemd-resolved,openssh-server,iproute2,procps
packages=$packages,apparmor,ufw,firewalld,nftables,docker.io,docker-cli,restic,ca-certificates,e2fsprogs
# The machines have no package repository. They keep Docker's package, so that they can reinstall it.
mmdebstrap --variant=minbase --keyring=/usr/share/keyrings/debian-archive-keyring.gpg --include="$packages" \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    --customize-hook='cd "$1/srv" && APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get -q download docker.io' \
    trixie root "deb $mirror trixie main"
: >root/etc/apt/sources.list

printf '[Match]\nName=en*\n[Network]\nDHCP=ipv4\nLinkLocalAddressing=no\n[DHCPv4]\nClientIdentifier=mac\n' \
    >root/etc/systemd/network/lan.network
echo '/dev/vda / ext4 defaults 0 0' >root/etc/fstab
ln -sf ../run/systemd/resolve/stub-resolv.conf root/etc/resolv.conf
rm -f root/etc/hostname
: >root/etc/machine-id
chroot root systemctl --quiet enable systemd-networkd systemd-resolved
chroot root systemctl --quiet disable firewalld
# Under emulation, these jobs and the AppArmor profiles of desktop programs would take most of the CPU after a boot.
chroot root systemctl --quiet mask apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer \
    e2scrub_reap.service fstrim.timer getty-static.service getty@.service serial-getty@.service
find root/etc/apparmor.d -maxdepth 1 -type f -delete

ssh-keygen -q -t ed25519 -N '' -f key
install -D -m 600 key.pub root/root/.ssh/authorized_keys
cp root/etc/ssh/ssh_host_ed25519_key.pub host-key.pub
cp "$1" root/srv/postgres.tar
cp root/boot/vmlinuz-* kernel
chroot root mktirfs --auto-modules=no --microcode=no --include-modules=virtio_blk -o /initrd "$(ls root/lib/modules)"
mv root/initrd .
mke2fs -q -t ext4 -m 0 -d root disk.img 8G
rm -r root

#!/bin/sh
# Builds the disk of a Debian 13 server with Docker Engine in the current directory: disk.img, kernel, initrd, and the
# SSH key of root. It also unpacks Debian 13's QEMU, so that every host uses the same emulator.
# The argument is the file system of the PostgreSQL image, which is copied to the disk.
# shellcheck disable=SC2016 # apt and mmdebstrap expand the quoted variables.
set -eu

mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
keyring=/usr/share/keyrings/debian-archive-keyring.gpg
mmdebstrap --variant=extract --keyring=$keyring --include=qemu-system-x86 trixie qemu "deb $mirror trixie main"

packages=linux-image-cloud-amd64,tiny-initramfs,systemd-sysv,udev,dbus,systemd-resolved,openssh-server,iproute2,procps
packages=$packages,apparmor,ufw,firewalld,nftables,docker.io,docker-cli,restic,ca-certificates,e2fsprogs
# The machines have no package repository. They keep Docker's package, so that they can reinstall it.
mmdebstrap --variant=minbase --keyring=$keyring --include="$packages" \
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
# Under emulation, most of the CPU time would go to these jobs, login sessions, the AppArmor profiles of desktop
# programs, unused devices and compressed modules.
chroot root systemctl --quiet mask apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer \
    e2scrub_reap.service fstrim.timer getty-static.service getty@.service serial-getty@.service modprobe@.service \
    systemd-logind.service systemd-binfmt.service systemd-pstore.service dev-hugepages.mount sys-fs-fuse-connections.mount \
    sys-kernel-config.mount sys-kernel-debug.mount sys-kernel-tracing.mount
find root/usr/lib/systemd/system-generators -type f ! -name systemd-fstab-generator -delete
printf 'UsePAM no\nPrintLastLog no\n' >root/etc/ssh/sshd_config.d/fast.conf
find root/etc/apparmor.d -maxdepth 1 -type f -delete
mkdir root/etc/systemd/system/systemd-udev-trigger.service.d
printf '[Service]\nExecStart=\nExecStart=udevadm trigger --action=add -s virtio -s block -s net -s rtc\n' \
    >root/etc/systemd/system/systemd-udev-trigger.service.d/fast.conf
find root/usr/lib/modules -name '*.ko.xz' -exec xz --decompress {} +
chroot root depmod "$(ls root/lib/modules)"

ssh-keygen -q -t ed25519 -N '' -f key
install -D -m 600 key.pub root/root/.ssh/authorized_keys
cp root/etc/ssh/ssh_host_ed25519_key.pub host-key.pub
cp "$1" root/srv/postgres.tar
cp root/boot/vmlinuz-* kernel
chroot root mktirfs --auto-modules=no --microcode=no --include-modules=virtio_blk -o /initrd "$(ls root/lib/modules)"
mv root/initrd .
mke2fs -q -t ext4 -m 0 -d root disk.img 8G
rm -r root

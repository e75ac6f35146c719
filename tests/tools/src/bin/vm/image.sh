#!/bin/sh
# Builds the disk of a Debian 13 server in the current directory: disk.img, kernel, initrd, and the SSH key of root. It
# also unpacks Debian 13's QEMU, so that every host uses the same emulator.
# The first argument is the architecture, amd64 or arm64. With a second one, the file system of the PostgreSQL image, the
# server has that file, Docker Engine and firewalls. Without it, the server has a package repository in /srv instead.
# shellcheck disable=SC2016 # apt and mmdebstrap expand the quoted variables.
set -eu

architecture=$1 layer=${2:-}
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
keyring=/usr/share/keyrings/debian-archive-keyring.gpg
if [ "$architecture" = amd64 ]; then emulator=qemu-system-x86; else emulator=qemu-system-arm; fi
mmdebstrap --variant=extract --keyring=$keyring --include=$emulator trixie qemu "deb $mirror trixie main"

# The packages' scripts run under qemu-user. Only a host with systemd has registered it with the kernel.
formats=/proc/sys/fs/binfmt_misc
if [ "$architecture" = arm64 ] && [ ! -e $formats/qemu-aarch64 ]; then
    mountpoint -q $formats || mount -t binfmt_misc binfmt_misc $formats
    [ -e $formats/qemu-aarch64 ] || cat /usr/lib/binfmt.d/qemu-aarch64.conf >$formats/register
fi

packages=linux-image-cloud-$architecture,tiny-initramfs,systemd-sysv,udev,dbus,systemd-resolved,openssh-server,iproute2
packages=$packages,procps,e2fsprogs
if [ -n "$layer" ]; then
    packages=$packages,apparmor,ufw,firewalld,nftables,docker.io,docker-cli,restic,ca-certificates
    # These machines keep Docker's package, so that they can reinstall it.
    download='apt-get -q download docker.io'
else
    download='apt-get -q -y -d --no-install-recommends -o Dir::Cache::archives="$PWD" install'
    download="$download docker.io docker-cli ca-certificates apparmor nftables restic busybox-static rpm docker-buildx"
fi
mmdebstrap --variant=minbase --architectures="$architecture" --keyring=$keyring --include="$packages" \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    --customize-hook='cd "$1/srv" && APT_CONFIG=$MMDEBSTRAP_APT_CONFIG '"$download" \
    trixie root "deb $mirror trixie main"
: >root/etc/apt/sources.list
if [ -n "$layer" ]; then
    cp "$layer" root/srv/postgres.tar
    chroot root systemctl --quiet disable firewalld
    find root/etc/apparmor.d -maxdepth 1 -type f -delete
else
    (cd root/srv && dpkg-scanpackages . >Packages)
    echo 'deb [trusted=yes] file:/srv ./' >root/etc/apt/sources.list
    echo 'path-exclude=/etc/apparmor.d/*' >root/etc/dpkg/dpkg.cfg.d/fast
    printf 'path-include=/etc/apparmor.d/%s/*\n' abi abstractions tunables >>root/etc/dpkg/dpkg.cfg.d/fast
fi

printf '[Match]\nName=en*\n[Network]\nDHCP=ipv4\nLinkLocalAddressing=no\n[DHCPv4]\nClientIdentifier=mac\n' \
    >root/etc/systemd/network/lan.network
echo '/dev/vda / ext4 defaults 0 0' >root/etc/fstab
ln -sf ../run/systemd/resolve/stub-resolv.conf root/etc/resolv.conf
rm -f root/etc/hostname
: >root/etc/machine-id
chroot root systemctl --quiet enable systemd-networkd systemd-resolved
# Under emulation, most of the CPU time would go to these jobs, login sessions, the AppArmor profiles of desktop
# programs, unused devices and compressed modules.
chroot root systemctl --quiet mask apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer \
    e2scrub_reap.service fstrim.timer getty-static.service getty@.service serial-getty@.service modprobe@.service \
    systemd-logind.service systemd-binfmt.service systemd-pstore.service dev-hugepages.mount sys-fs-fuse-connections.mount \
    sys-kernel-config.mount sys-kernel-debug.mount sys-kernel-tracing.mount
find root/usr/lib/systemd/system-generators -type f ! -name systemd-fstab-generator -delete
printf 'UsePAM no\nPrintLastLog no\n' >root/etc/ssh/sshd_config.d/fast.conf
mkdir root/etc/systemd/system/systemd-udev-trigger.service.d
printf '[Service]\nExecStart=\nExecStart=udevadm trigger --action=add -s virtio -s block -s net -s rtc\n' \
    >root/etc/systemd/system/systemd-udev-trigger.service.d/fast.conf
find root/usr/lib/modules -name '*.ko.xz' -exec xz --decompress {} +
chroot root depmod "$(ls root/lib/modules)"

ssh-keygen -q -t ed25519 -N '' -f key
install -D -m 600 key.pub root/root/.ssh/authorized_keys
cp root/etc/ssh/ssh_host_ed25519_key.pub host-key.pub
cp root/boot/vmlinuz-* kernel
chroot root mktirfs --auto-modules=no --microcode=no --include-modules=virtio_blk -o /initrd "$(ls root/lib/modules)"
mv root/initrd .
mke2fs -q -t ext4 -m 0 -d root disk.img 8G
rm -r root

# The RPM package. `cargo xtask dist` defines `release_version`, `staged` (the files of the archive) and `contrib`.
# The binary is finished, and may be for another architecture, so rpmbuild must not process it.
%global __os_install_post %{nil}
%global debug_package %{nil}
%global _build_id_links none
%global _binary_payload w3.xzdio

Name: swarmlite
Version: %{release_version}
Release: 1
Summary: A reimplementation of Docker Swarm in Rust
License: Apache-2.0
# Docker Engine is required by its path. Its package has a different name in each distribution, and podman-docker
# provides the name `docker`.
Requires: /usr/bin/dockerd /usr/bin/docker nftables systemd
Requires(post): /usr/sbin/groupadd
Requires(preun): /usr/bin/awk /usr/bin/xargs
Recommends: restic

%description
Keeps services running on a group of Docker hosts. It speaks the Docker Engine
HTTP API, so the docker command line and the tools around it work unmodified.

%install
cd '%{staged}'
install -D -m 755 -t '%{buildroot}/usr/bin' swarmlite
install -D -m 644 -t '%{buildroot}/usr/lib/systemd/system' swarmlite*.service swarmlite.socket
install -D -m 644 -t '%{buildroot}/etc/swarmlite' daemon.toml
install -D -m 644 needrestart.conf '%{buildroot}/etc/needrestart/conf.d/swarmlite.conf'
install -D -m 644 -t '%{buildroot}/usr/share/man/man1' man/*
install -D -m 644 -t '%{buildroot}/usr/share/licenses/swarmlite' LICENSE NOTICE THIRD-PARTY-LICENSES
install -D -m 644 completion.bash '%{buildroot}/usr/share/bash-completion/completions/swarmlite'
install -D -m 644 completion.zsh '%{buildroot}/usr/share/zsh/site-functions/_swarmlite'
install -D -m 644 completion.fish '%{buildroot}/usr/share/fish/vendor_completions.d/swarmlite.fish'

%files
/usr/bin/swarmlite
/usr/lib/systemd/system/swarmlite*
%dir /etc/swarmlite
%config(noreplace) /etc/swarmlite/daemon.toml
%dir /etc/needrestart
%dir /etc/needrestart/conf.d
%config(noreplace) /etc/needrestart/conf.d/swarmlite.conf
%doc /usr/share/man/man1/*
%license /usr/share/licenses/swarmlite
/usr/share/bash-completion/completions/swarmlite
/usr/share/zsh/site-functions/_swarmlite
/usr/share/fish/vendor_completions.d/swarmlite.fish

%post
# Starts the daemon, or restarts it after an upgrade. Containers keep running, and the API socket stays open.
groupadd --system --force swarmlite
[ "$1" != 1 ] || systemctl --quiet enable swarmlite.socket swarmlite-network.service swarmlite.service || true
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
    if [ "$1" = 1 ]; then
        systemctl start swarmlite.socket swarmlite-network.service swarmlite.service || true
    else
        # The daemon replaces the data path process itself.
        systemctl try-restart swarmlite.service || true
    fi
fi

%preun
[ "$1" = 0 ] || exit 0
systemctl --quiet disable swarmlite.socket swarmlite-network.service swarmlite.service || true
set -- remove
%include %{contrib}/debian/prerm

%postun
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    systemctl daemon-reload || true
    systemctl reset-failed 'swarmlite*' 2>/dev/null || true
fi

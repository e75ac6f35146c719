#!/bin/sh
# Writes python.tar and postgres.tar to the current directory: the file systems that stand in for the base images of
# examples/shop. The arguments are the example's requirements.txt, the layer from postgres-build.sh, and an entrypoint.
set -eu

# With an empty status file, APT also lists the packages that the host has, and ignores their installed versions.
clean_apt() { apt-get -o Dir::State::status=/dev/null "$@"; }
packages=$(clean_apt --simulate --no-install-recommends install python3-pip busybox-static |
    awk '$1 == "Inst" { print $2 }')
clean_apt --quiet=2 download $packages
for dir in bin lib lib64; do mkdir -p "python/usr/$dir" && ln -s "usr/$dir" python/; done
for package in *.deb; do dpkg-deb --fsys-tarfile "$package" | tar -C python --keep-directory-symlink -xf -; done
rm -rf python/usr/share/doc python/usr/share/locale python/usr/share/man python/usr/lib/*/gconv \
    python/usr/lib/python3*/EXTERNALLY-MANAGED
for applet in sh cat sleep wget; do ln -s busybox "python/bin/$applet"; done
mkdir -m 1777 python/tmp
printf 'root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n' > python/etc/passwd
printf 'root:x:0:\nnobody:x:65534:\n' > python/etc/group
# Without bytecode, every start of Python would compile the standard library.
version=$(readlink python/usr/bin/python3)
chroot python python3 -m compileall -q "/usr/lib/$version"
# The test hosts have no internet access, so the image brings the packages that the Dockerfile installs.
pip download --quiet --only-binary :all: --python-version "${version#python}" --dest python/wheels --requirement "$1"
printf '[global]\nno-index = true\nfind-links = /wheels\n' > python/etc/pip.conf

mkdir postgres
tar -C postgres -xf "$2"
version=$(ls postgres/usr/lib/postgresql)
clean_apt --quiet=2 download "postgresql-client-$version"
dpkg-deb --extract postgresql-client-*.deb client
cp "client/usr/lib/postgresql/$version/bin/pg_isready" postgres/bin/
install "$3" postgres/entrypoint

for image in python postgres; do
    chmod -R a+rX "$image"
    tar -C "$image" --owner=0 --group=0 -cf "$image.tar" .
done
rm -r python postgres client ./*.deb

#!/bin/sh
# Writes the file system of the PostgreSQL test image to layer.tar in the current directory. It unpacks Debian's
# packages without installing them. The argument is the path of the image's entrypoint.
set -eu

server=$(apt-cache depends postgresql | grep -Eo 'postgresql-[0-9]+' | head -n 1)
version=${server#postgresql-}
# Libraries that the host already has are copied from the host. LLVM and Z3 serve only the JIT compiler.
missing=$(apt-get --simulate --no-install-recommends install "$server" |
    awk '$1 == "Inst" && $2 ~ /^lib/ && $2 !~ /llvm|z3|perl/ { print $2 }')
# An installed version may be newer than the mirror's.
apt-get -o Dir::State::status=/dev/null --quiet=2 download "$server" "postgresql-client-$version" busybox-static $missing
for package in *.deb; do dpkg-deb --extract "$package" unpacked; done

home=usr/lib/postgresql/$version
mkdir -p root/bin root/etc root/data root/tmp root/run/postgresql root/var root/usr/share
mkdir -p "root/$home/bin" "root/$home/lib"
chmod 1777 root/tmp root/run/postgresql
ln -s /run root/var/run
cp -r unpacked/usr/share/postgresql root/usr/share/
cp "unpacked/$home/lib/plpgsql.so" "unpacked/$home/lib/dict_snowball.so" "root/$home/lib/"
for program in postgres initdb pg_dump; do
    cp "unpacked/$home/bin/$program" "root/$home/bin/"
    ln -s "/$home/bin/$program" root/bin/
done

triplet=$(uname -m)-linux-gnu
LD_LIBRARY_PATH="$PWD/unpacked/usr/lib/$triplet:$PWD/unpacked/lib/$triplet" ldd "root/$home"/bin/* > libraries
if grep 'not found' libraries >&2; then exit 1; fi
for library in $(grep -Eo '/[^ ]+ \(0x' libraries | cut -d ' ' -f 1 | sort -u); do
    install -D "$library" "root${library#"$PWD/unpacked"}"
done

cp "$(find unpacked -type f -path '*/bin/busybox')" root/bin/
for applet in sh su dd rm chown mkdir; do ln -s busybox "root/bin/$applet"; done
printf 'root:x:0:0::/:/bin/sh\npostgres:x:999:999::/:/bin/sh\n' > root/etc/passwd
printf 'root:x:0:\npostgres:x:999:\n' > root/etc/group
install "$1" root/entrypoint
chmod -R a+rX root
tar -C root --owner=0 --group=0 -cf layer.tar .
rm -r root unpacked libraries ./*.deb

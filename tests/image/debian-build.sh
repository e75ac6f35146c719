#!/bin/sh
# Writes the file system of a Debian image to layer.tar in the current directory. The arguments are the release and the
# packages to install. The image has no APT sources, so `apt-get install` succeeds offline for exactly these packages.
# shellcheck disable=SC2016 # apt and mmdebstrap expand the quoted variables.
set -eu

release=$1
shift
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
# LLVM and Z3 are large, and serve only PostgreSQL's JIT compiler.
mmdebstrap --variant=minbase --keyring=/usr/share/keyrings/debian-archive-keyring.gpg --include="$*" \
    --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    --customize-hook='cd "$1" && rm -f usr/lib/*/libLLVM* usr/lib/*/libz3* usr/lib/postgresql/*/lib/llvmjit.so' \
    --customize-hook=': >"$1/etc/apt/sources.list"' \
    "$release" layer.tar "deb $mirror $release main"

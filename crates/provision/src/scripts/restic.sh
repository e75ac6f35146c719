# shellcheck shell=sh
# Installs restic if it is missing, and a repository of the machine has 0.14 or later. Each step that uses the network
# has a short timeout. The installation itself has none, because interrupting it would damage the package database.

! has restic || exit 0
unavailable="no package repository that the machine can reach has restic 0.14 or later"
case $(package_manager) in
    apt)
        # As in prepare_apt, one broken repository is no reason to give up.
        timeout 60 apt-get update -q -o Acquire::Retries=0 >/dev/null 2>&1 </dev/null 9>&- ||
            [ $? != 124 ] || fail "$unavailable"
        version=$({
            apt-cache policy restic | awk '$1 == "Candidate:" { print $2 }'
            apt-cache madison restic | awk '/-backports/ { print $3 }'
        } | suitable_restic) || fail "$unavailable"
        package_tool timeout 60 apt-get install -q -y --no-install-recommends --download-only -o Acquire::Retries=0 \
            "restic=$version" 2>/dev/null || fail "the package cannot be downloaded"
        apt_install "restic=$version"
        ;;
    dnf)
        version=$(dnf_query 60 restic 2>/dev/null | awk '$1 == "restic" { print $2 }' | sort -rV | suitable_restic) ||
            fail "$unavailable"
        package_tool timeout 60 dnf install -y --setopt=install_weak_deps=False --downloadonly "restic-$version" \
            2>/dev/null || fail "the package cannot be downloaded"
        dnf_install "restic-$version"
        ;;
    *) fail "the machine has neither apt nor dnf" ;;
esac

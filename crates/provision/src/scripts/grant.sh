# shellcheck shell=sh
# Gives a user access to the API socket. Argument: the user's name.

groupadd --system --force swarmlite
# If the daemon started before the swarmlite group existed, its socket belongs to the root group.
[ "$(stat -c %G /run/swarmlite.sock)" != root ] || chgrp swarmlite /run/swarmlite.sock
usermod --append --groups swarmlite -- "$1"

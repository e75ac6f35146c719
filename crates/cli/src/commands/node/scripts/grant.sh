# shellcheck shell=sh
# Gives a user access to the API socket. Argument: the user's name.

groupadd --system --force swarmlite
# A daemon that started before the group existed has left the socket to root.
[ "$(stat -c %G /run/swarmlite.sock)" != root ] || chgrp swarmlite /run/swarmlite.sock
usermod --append --groups swarmlite -- "$1"

cat >app.env <<'END'
# A comment
RELEASE=release-1
OVERRIDDEN=by the file
export QUOTED="a # b ${FROM_DOT_ENV}"
SINGLE='$literal'
COMMENTED=value # a comment
END
echo 'RAW="$kept" # too' >raw.env
echo plain >plain.conf
printf '.env\npassword.txt\n' >.gitignore
mkdir app
printf 'FROM localhost/probe:1\nARG RELEASE\nRUN --network=none echo $RELEASE >/built\n' >app/Dockerfile

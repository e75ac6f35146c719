mkdir -p placeholder/cache state/nested site/empty conf writable
touch placeholder/cache/.gitkeep site/empty/.gitkeep
for file in state/edited state/consumed state/updated state/removed state/nested/same settings.json \
    site/index.html site/removed site/run.sh app.conf conf/main.conf writable/main.conf; do
    echo release-1 >$file
done
chmod +x site/run.sh
ln -s index.html site/link
printf '/absent\nwritten-*\n' >.gitignore

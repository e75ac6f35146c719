for file in state/updated state/added site/index.html site/added app.conf conf/main.conf; do echo release-2 >$file; done
rm state/removed site/removed

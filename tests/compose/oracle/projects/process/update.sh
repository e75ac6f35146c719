sed -i s/release-1/release-2/ app.env

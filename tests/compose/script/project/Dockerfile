FROM localhost/script:1
COPY release /release

# The base image has Debian's packages.
FROM localhost/debian:1 AS rabbitmq
RUN echo '[rabbitmq_stomp].' >/etc/rabbitmq/enabled_plugins && echo 'loopback_users = none' >/etc/rabbitmq/rabbitmq.conf
ENV HOME=/var/lib/rabbitmq PATH=/usr/lib/rabbitmq/bin:/usr/sbin:/usr/bin
USER rabbitmq
VOLUME /var/lib/rabbitmq
CMD ["rabbitmq-server"]

FROM localhost/debian:1 AS notes
RUN install -d -o nobody /app /app/state
COPY notes.py /app/
USER nobody
CMD ["python3", "/app/notes.py"]

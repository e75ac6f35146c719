FROM python:3.13-alpine
WORKDIR /app
COPY requirements.txt .
RUN pip install --no-cache-dir -r requirements.txt
USER nobody
CMD ["gunicorn", "--bind", "0.0.0.0:8000", "--no-control-socket", "app:app"]
# The code comes last, so that a change rebuilds and uploads only this layer.
COPY --chown=nobody . .

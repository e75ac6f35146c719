# Equivalent to dynamic.toml. The test replaces CLIENT_CA with a certificate.
http:
  middlewares:
    everyone:
      headers:
        customRequestHeaders: {X-User: default}
    # Labels define a different middleware with this name.
    local:
      ipAllowList:
        sourceRange: [198.51.100.0/24, 203.0.113.7]
    staff:
      basicAuth:
        users: ["ann:{SHA}GpHWL3ymc5liWkNopqtdSjuqYHM="]
    trim:
      stripPrefix:
        prefixes:
          - /app
    secured:
      chain:
        middlewares: [staff, trim]
    gzip:
      compress: {}
tls:
  options:
    modern:
      minVersion: VersionTLS13
    strict:
      sniStrict: true
    mutual:
      clientAuth:
        clientAuthType: RequireAndVerifyClientCert
        caFiles: ["CLIENT_CA"]

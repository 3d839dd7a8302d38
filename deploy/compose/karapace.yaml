# Adds a schema registry to single.yaml. See docs/developers/schemas.md.
services:
  malachi:
    environment:
      MALACHI_SCHEMA_REGISTRY_URL: http://${REGISTRY_ADDRESS:-karapace:8081}

  karapace:
    image: ghcr.io/aiven-open/karapace:6.2.4
    entrypoint: [python3, -m, karapace]
    depends_on: [malachi]
    environment:
      KARAPACE_KARAPACE_REGISTRY: "true"
      KARAPACE_HOST: 0.0.0.0
      KARAPACE_PORT: "8081"
      KARAPACE_ADVERTISED_HOSTNAME: karapace
      KARAPACE_BOOTSTRAP_URI: malachi:19092
      KARAPACE_SECURITY_PROTOCOL: SASL_PLAINTEXT
      KARAPACE_SASL_MECHANISM: PLAIN
      # In production, the registry has a user of its own.
      KARAPACE_SASL_PLAIN_USERNAME: admin
      KARAPACE_SASL_PLAIN_PASSWORD: ${ADMIN_PASSWORD:?see docs/operators/containers.md}
    ports: ["127.0.0.1:8081:8081"]
    cap_drop: [ALL]
    security_opt: [no-new-privileges]
    restart: on-failure:5

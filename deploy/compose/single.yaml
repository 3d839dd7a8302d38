# One broker without TLS, published only on this machine. See docs/operators/containers.md.
name: malachi

services:
  malachi:
    image: ${IMAGE:-malachi:0.7.0}
    # The host name is the node's name, so it must outlast the container.
    hostname: malachi
    environment:
      MALACHI_ADMIN_PASS: ${ADMIN_PASSWORD:?see docs/operators/containers.md}
      MALACHI_REQUIRE_TLS: "false"
      MALACHI_ADVERTISED_ADDRESS: 127.0.0.1:4040
      # For Kafka clients in other containers, which cannot reach the published ports.
      MALACHI_KAFKA_INTERNAL_PORT: "19092"
    ports: ["127.0.0.1:4040-4042:4040-4042", "127.0.0.1:9092:9092"]
    volumes: ["data:/var/lib/malachi"]
    read_only: true
    cap_drop: [ALL]
    security_opt: [no-new-privileges]
    mem_limit: 1g
    # Limited, because Compose cannot exempt exit status 78, which a restart does not change.
    restart: on-failure:5
    stop_grace_period: 30s

volumes:
  data:

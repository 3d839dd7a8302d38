# Three brokers without TLS, Prometheus and Grafana, published only on this machine.
# See docs/operators/containers.md.
name: malachi-cluster

x-broker: &broker
  image: ${IMAGE:-malachi:0.7.0}
  read_only: true
  cap_drop: [ALL]
  security_opt: [no-new-privileges]
  mem_limit: 1g
  # Limited, because Compose cannot exempt exit status 78, which a restart does not change.
  restart: on-failure:5
  stop_grace_period: 30s

x-settings: &settings
  MALACHI_SEED_NODES: n1@n1,n2@n2,n3@n3
  MALACHI_ADMIN_PASS: ${ADMIN_PASSWORD:?see docs/operators/containers.md}
  MALACHI_CLUSTER_SECRET: ${CLUSTER_SECRET:?see docs/operators/containers.md}
  MALACHI_METRICS_TOKEN: ${METRICS_TOKEN:?see docs/operators/containers.md}
  MALACHI_REQUIRE_TLS: "false"
  MALACHI_PEER_TLS: "false"
  # For Kafka clients in other containers, which cannot reach the published ports.
  MALACHI_KAFKA_INTERNAL_PORT: "19092"

services:
  n1:
    <<: *broker
    hostname: n1
    environment:
      <<: *settings
      MALACHI_ADVERTISED_ADDRESS: 127.0.0.1:5010
      MALACHI_KAFKA_ADVERTISED_ADDRESS: 127.0.0.1:5019
    ports: ["127.0.0.1:5010-5012:4040-4042", "127.0.0.1:5019:9092"]
    volumes: ["n1:/var/lib/malachi"]

  n2:
    <<: *broker
    hostname: n2
    environment:
      <<: *settings
      MALACHI_ADVERTISED_ADDRESS: 127.0.0.1:5020
      MALACHI_KAFKA_ADVERTISED_ADDRESS: 127.0.0.1:5029
    ports: ["127.0.0.1:5020-5022:4040-4042", "127.0.0.1:5029:9092"]
    volumes: ["n2:/var/lib/malachi"]

  n3:
    <<: *broker
    hostname: n3
    environment:
      <<: *settings
      MALACHI_ADVERTISED_ADDRESS: 127.0.0.1:5030
      MALACHI_KAFKA_ADVERTISED_ADDRESS: 127.0.0.1:5039
    ports: ["127.0.0.1:5030-5032:4040-4042", "127.0.0.1:5039:9092"]
    volumes: ["n3:/var/lib/malachi"]

  prometheus:
    image: docker.io/prom/prometheus:v3.5.0
    ports: ["127.0.0.1:9090:9090"]
    secrets: [metrics-token]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../prometheus/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus
    restart: unless-stopped

  grafana:
    image: docker.io/grafana/grafana:12.1.0
    environment:
      GF_SECURITY_ADMIN_PASSWORD: ${ADMIN_PASSWORD}
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/malachi.json
      PROMETHEUS_ADDRESS: prometheus:9090
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./grafana-datasource.yml:/etc/grafana/provisioning/datasources/malachi.yml:ro
      - ./grafana-dashboards.yml:/etc/grafana/provisioning/dashboards/malachi.yml:ro
      - ../grafana:/etc/grafana/dashboards:ro
      - grafana:/var/lib/grafana
    restart: unless-stopped

secrets:
  metrics-token:
    environment: METRICS_TOKEN

volumes:
  n1:
  n2:
  n3:
  prometheus:
  grafana:

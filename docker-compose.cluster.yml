# A cluster of three brokers instead of one. They have new data, since a broker with old data would not join a cluster.
#
#   docker compose -f docker-compose.yml -f docker-compose.cluster.yml up --build

x-cookie: &cookie
  RABBITMQ_ERLANG_COOKIE: ${ROLEML_ERLANG_COOKIE:?run brokers/make-env.sh first}

x-broker: &broker
  image: ${ROLEML_BROKER_IMAGE:-rabbitmq:4.3-management}
  environment:
    <<: *cookie
    RABBITMQ_DEFAULT_USER: roleml
    RABBITMQ_DEFAULT_PASS: ${ROLEML_BROKER_PASSWORD:?run brokers/make-env.sh first}
    RABBITMQ_DEFAULT_VHOST: roleml
  logging:
    driver: local
  healthcheck:
    test: ["CMD", "rabbitmq-diagnostics", "-q", "check_port_connectivity"]
    interval: 10s
    timeout: 20s
    retries: 6
    start_period: 60s
  restart: unless-stopped

x-actor: &actor
  environment:
    ROLEML_BROKER: amqp://broker,broker2,broker3/roleml

services:
  broker:
    environment: *cookie
    volumes:
      - broker1-data:/var/lib/rabbitmq
      - ./brokers/cluster.conf:/etc/rabbitmq/conf.d/30-cluster.conf:ro

  broker2:
    <<: *broker
    hostname: broker2
    volumes:
      - broker2-data:/var/lib/rabbitmq
      - ./brokers/rabbitmq.conf:/etc/rabbitmq/conf.d/20-roleml.conf:ro
      - ./brokers/cluster.conf:/etc/rabbitmq/conf.d/30-cluster.conf:ro
      - ./brokers/enabled_plugins:/etc/rabbitmq/enabled_plugins:ro

  broker3:
    <<: *broker
    hostname: broker3
    volumes:
      - broker3-data:/var/lib/rabbitmq
      - ./brokers/rabbitmq.conf:/etc/rabbitmq/conf.d/20-roleml.conf:ro
      - ./brokers/cluster.conf:/etc/rabbitmq/conf.d/30-cluster.conf:ro
      - ./brokers/enabled_plugins:/etc/rabbitmq/enabled_plugins:ro

  setup:
    depends_on:
      broker2: {condition: service_healthy}
      broker3: {condition: service_healthy}

  server:
    <<: *actor
  client:
    <<: *actor
  conductor:
    <<: *actor
  invite:
    <<: *actor

volumes:
  broker1-data:
  broker2-data:
  broker3-data:

# A cluster on one machine, with Prometheus and Grafana:
#   docker compose -f deploy/compose.yaml up --build --detach --wait
#   docker compose -f deploy/compose.yaml exec pd-0 yadkv ctl cluster
# Use it only for evaluation. Its servers run with --insecure, so anyone who reaches them has full
# access, and all three stores share one disk. Clients must run in the cluster's network, because they
# connect to the stores by name.
name: yadkv

x-server: &server
  image: yadkv:0.5.0
  build:
    context: ..
    dockerfile: deploy/docker/Dockerfile
  restart: unless-stopped
  # A graceful stop takes at most 10 s.
  stop_grace_period: 30s
  read_only: true
  # Imports and dumps need a temporary directory.
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  ulimits:
    nofile: 1048576

services:
  pd-0:
    <<: *server
    command:
      - pd
      - --insecure
      - --addr=0.0.0.0:2379
      - --data-dir=/data/pd
      - --pd=pd-0:2379,pd-1:2379,pd-2:2379
      - --set=pd.advertise_addr=pd-0:2379
    volumes: ["pd-0:/data"]
    ports: ["127.0.0.1:2379:2379"]
  pd-1:
    <<: *server
    command:
      - pd
      - --insecure
      - --addr=0.0.0.0:2379
      - --data-dir=/data/pd
      - --pd=pd-0:2379,pd-1:2379,pd-2:2379
      - --set=pd.advertise_addr=pd-1:2379
    volumes: ["pd-1:/data"]
  pd-2:
    <<: *server
    command:
      - pd
      - --insecure
      - --addr=0.0.0.0:2379
      - --data-dir=/data/pd
      - --pd=pd-0:2379,pd-1:2379,pd-2:2379
      - --set=pd.advertise_addr=pd-2:2379
    volumes: ["pd-2:/data"]

  store-0:
    <<: *server
    command:
      - store
      - --insecure
      - --addr=0.0.0.0:20160
      - --data-dir=/data/store
      - --pd=pd-0:2379,pd-1:2379,pd-2:2379
      - --set=store.advertise_addr=store-0:20160
      - --set=store.status_addr=0.0.0.0:20180
      - --set=store.memory=256MiB
    volumes: ["store-0:/data"]
  store-1:
    <<: *server
    command:
      - store
      - --insecure
      - --addr=0.0.0.0:20160
      - --data-dir=/data/store
      - --pd=pd-0:2379,pd-1:2379,pd-2:2379
      - --set=store.advertise_addr=store-1:20160
      - --set=store.status_addr=0.0.0.0:20180
      - --set=store.memory=256MiB
    volumes: ["store-1:/data"]
  store-2:
    <<: *server
    command:
      - store
      - --insecure
      - --addr=0.0.0.0:20160
      - --data-dir=/data/store
      - --pd=pd-0:2379,pd-1:2379,pd-2:2379
      - --set=store.advertise_addr=store-2:20160
      - --set=store.status_addr=0.0.0.0:20180
      - --set=store.memory=256MiB
    volumes: ["store-2:/data"]

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    volumes:
      - ./prometheus:/etc/prometheus:ro
      - prometheus:/prometheus
    ports: ["127.0.0.1:9090:9090"]
  grafana:
    image: grafana/grafana:12.1.1
    restart: unless-stopped
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    environment:
      # Anonymous viewing is allowed. The port is published only on loopback.
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Viewer
      GF_ANALYTICS_REPORTING_ENABLED: "false"
    volumes:
      - ./grafana/provisioning:/etc/grafana/provisioning:ro
      - ./grafana/dashboards:/var/lib/grafana/dashboards:ro
      - grafana:/var/lib/grafana
    ports: ["127.0.0.1:3000:3000"]
    depends_on: [prometheus]

volumes:
  pd-0:
  pd-1:
  pd-2:
  store-0:
  store-1:
  store-2:
  prometheus:
  grafana:

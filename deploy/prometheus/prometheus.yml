# The scrape configuration for the cluster of deploy/compose.yaml.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
# The rules are generated, and rules_test.yml tests them.
rule_files: [rules.yml]
scrape_configs:
  - job_name: yadkv-pd
    static_configs:
      - targets: ["pd-0:2379", "pd-1:2379", "pd-2:2379"]
  # The stores' status ports.
  - job_name: yadkv-store
    static_configs:
      - targets: ["store-0:20180", "store-1:20180", "store-2:20180"]
  # Add the etcd fronts here, if you run any.
  - job_name: yadkv-front
    static_configs:
      - targets: []
    # etcd's own alerts select the jobs with "etcd" in their names. This gives them the fronts' metrics without `up`, from
    # which they would conclude that a quorum is lost.
    metric_relabel_configs:
      - { target_label: job, replacement: yadkv-etcd }

# The logic behind these targets is in xtask/ and in the simulator binary.

define HELP
make run            Start a development broker and its web console, with its data in ./data
                    Or a cluster in three zones, with its data in ./data/cluster: NODES=3. BINARY=path skips the build
make check          Quick check: formatting, clippy and the unit tests of changed crates
make test           The unit, process, Python and console tests. Lists the tests that this machine cannot run
                    as skipped. Or only some stages: STAGES=name,name
make lint           Check the formatting, and run clippy, rustdoc and ruff
make test-sim       The optimised simulator's tests, with fixed seeds of every world, and the benchmarks' tests
make test-console   All browser tests of the web console; make test runs a short form
make test-python    Only the Python package's checks and tests: ARGS="-k name"
make test-kafka     Kafka clients' own test suites and Kafka's tools (see compat/README.md for what they need):
                    ALL=1 ONLY=name,name TESTS=pattern BINARY=path RECORD=kafka|malachi|page RESUME=1 SEEDS=a-b
make screenshots    Capture every page of the console in both themes, into console/screenshots
make certify        Fresh seeds in every world, the mutants, 300 nodes, all drills and the docs
                    (needs root, minio, mdbook).
                    Runs the stages whose inputs have changed since CERTIFICATION.md recorded their pass.
                    LIST=1 only says which, FORCE=1 runs the others too. STAGES=name,name SIM_SECONDS=n DRILL_SECONDS=n
make fix            Apply clippy's fixes and format the code
make docs           Build the searchable documentation site and check its links (needs mdbook and Python 3)
make dist           Build a stripped binary and a separate symbols file
make check-deploy   Run the image and the Helm chart (needs root, Podman and Kubernetes binaries): BINARY=path
make check-kubelet  Restart and scale the chart under load, on a real kubelet (also needs containerd): BINARY=path
make check-arm64    Cross-build, then produce, kill and read under qemu-user: BINARY=path ARM64_BINARY=path
make check-move     Follow the upgrade guide from a broker before 0.4: OLD_BINARY=path BINARY=path
make sim            Simulate every world, for about ten minutes: FROM=n
                    Or select a run: WORLD=name SEED=n SEEDS=n ARGS=...
                    A cluster of 300 nodes, with limits on each node's work: WORLD=scale NODES=n
make mutants        Show that the simulator detects each bug in sim/mutants: ONLY=name,name
make drill-chaos    Kill, pause and partition real brokers under load: SEED=n DRILL_SECONDS=n
make drill-storage  Corrupt replicas and fill a volume under load: SEED=n DRILL_SECONDS=n
make drill-config   Roll out a good setting and several bad ones under load: SEED=n
make drill-upgrade  Upgrade, roll back and finalize under load: FROM=commit SEED=n
make drill-disks    Cut the power, fail and freeze disks under load: SEED=n DRILL_SECONDS=n
make drill-kafka    Run Kafka's verifiable clients on five nodes through faults: SEED=n DRILL_SECONDS=n
make drill-restore  Back up to S3 under load, and restore to one node and five (needs minio): DRILL_SECONDS=n
make drill-tier     Outgrow the disks, then rebuild from S3 (needs minio): SEED=n DRILL_MB=n DRILL_BINARY=path
make drill-overload Run hostile clients against a broker with 512 MB: DRILL_SECONDS=n DRILL_BINARY=path
make soak           An hour of every feature on five nodes, with a fault every minute (needs root, minio and Python):
                    SEED=n DRILL_SECONDS=n FAULT_SECONDS=n DRILL_BINARY=path
make audit          Check the dependencies' licences and security advisories (needs cargo-deny)
make fuzz           Run the coverage-guided fuzz targets (needs a C++ compiler): ONLY=name SECONDS_EACH=n
                    Replay a failure: ONLY=name INPUT=file
make proptest       Run the decoders' property tests with many more cases: CASES=n
make fuzz-http      Run Schemathesis against a real broker (needs Python 3): CASES=n
make compare        Install Kafka and compare with it, continuing the saved run (needs Maven and a JDK):
                    BINARY=path BASELINE=binary SECONDS_EACH=n ARGS=--help. Throttled volumes need root
                    Only the loads that measure CPU time (needs Python 3 and kcat): ONLY='*' ARGS=--help
make bench          Run a benchmark, built with the dist profile:
                      NAME=speed     throughput and latency (default): ROUNDS=n SECONDS_EACH=n ONLY=name
                      NAME=failover  producer pause when a primary is killed: ROUNDS=n
                      NAME=producers  rates and that pause with 100,000 producers: ROUNDS=n SCALE=divisor BASELINE=binary
                      NAME=acls       produce rates with 2,000 ACLs and 500 quotas against none: ROUNDS=n SCALE=divisor
                      NAME=restart   recovery time after a kill: SEGMENTS=n
                      NAME=scale     many ranges, topics and connections: SCALE=divisor
                      NAME=ranges    many ranges against few: ROUNDS=n ONLY=name BASELINE=binary
                      NAME=console   page loads with many topics and groups: SCALE=divisor ROUNDS=n BINARY=path
                      NAME=compaction  its disk use, memory and effect on producers: SCALE=divisor ONLY=name BINARY=path
                      NAME=tier      tiered storage, with MinIO: SCALE=divisor ONLY=rows BINARY=path
                      NAME=costs     the cost of idle topics, groups and connections: SCALE=divisor ONLY=name
                      NAME=elastic   grow, lose and drain nodes under Kafka's clients (needs Maven, a JDK and Python 3):
                                     ONLY=parts DELAY_SECONDS=n SCALE=divisor BINARY=path
                      NAME=queues    share groups against Kafka's and against consumer groups
                      NAME=ordered   share groups that keep each key in order, against those that do not
                                     These two need the same tools and kcat, and take ONLY=measures ROUNDS=n
                                     SECONDS_EACH=n RECORDS=n BINARY=path. The second takes CLIENTS=java,librdkafka
                      NAME=cluster   many nodes in three zones: NODES=n
                      NAME=million   a million partitions, through a lost node, a join and a restart: SCALE=divisor
                      NAME=idle      25,000 idle partitions against none: SCALE=divisor
                                     These three need Maven, a JDK and Python 3, and take ONLY=parts WAIT_SECONDS=n
                                     KEEP=1 BINARY=path
endef

CARGO ?= cargo
NAME = speed

.PHONY: help run check check-deploy test lint test-sim test-console screenshots certify fix docs dist sim mutants
.PHONY: drill-overload drill-chaos drill-storage drill-disks fuzz fuzz-http proptest audit bench
.PHONY: check-kubelet check-arm64 check-move
.PHONY: soak compare test-python test-kafka drill-kafka drill-restore drill-tier drill-config drill-upgrade

help:
	@:$(info $(HELP))

run test lint test-sim:
	@CARGO='$(CARGO)' xtask/check-tools $@
	@$(CARGO) xtask $@

check test-console screenshots certify fix dist drill-chaos drill-storage drill-disks fuzz fuzz-http:
	@$(CARGO) xtask $@

soak docs proptest audit drill-overload drill-kafka drill-restore drill-tier drill-config drill-upgrade:
	@$(CARGO) xtask $@

test-python:
	@$(CARGO) xtask $@ $(ARGS)

test-kafka:
	@python3 -B compat/main.py

BINARY ?= target/dist/package/malachi

check-deploy:
	@unshare --net --mount python3 -B deploy/check/main.py $(BINARY)

check-kubelet:
	@unshare --net --mount-proc --pid --kill-child python3 -B deploy/check/kubelet.py $(BINARY)

check-arm64:
	@CARGO='$(CARGO)' python3 -B deploy/check/arm64.py $(BINARY) $(ARM64_BINARY)

check-move:
	@python3 -B deploy/check/move.py $(BINARY) $(OLD_BINARY)

# The benchmarks open thousands of connections.
bench:
	@ulimit -n 16384; $(CARGO) xtask bench $(NAME) $(ARGS)

# ARGS go to the loads that ONLY selects, or else to the three-node comparison. With neither, everything runs.
compare:
	@$(if $(ONLY),,$(MAKE) --no-print-directory bench NAME=compare)
	@$(if $(or $(ONLY),$(if $(ARGS)$(SECONDS_EACH),,all)),ulimit -n 16384; python3 -B bench/compare/cpu/main.py $(ARGS))

SIM = $(CARGO) xtask sim
flag = $(if $($2),--$1 $($2))

sim:
	@$(SIM) $(call flag,world,WORLD) $(call flag,seed,SEED) $(call flag,seeds,SEEDS) $(call flag,from,FROM) \
	    $(call flag,nodes,NODES) $(ARGS)

mutants:
	@$(CARGO) xtask mutants

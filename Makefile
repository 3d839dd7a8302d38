# The logic behind these targets is in xtask/ and in the simulator binary.

define HELP
make run            Start a development broker and its web console, with its data in ./data
make check          Quick check: formatting, clippy and the unit tests of changed crates
make test           Everything that CI runs. Lists the tests that this machine cannot run as skipped
make test-console   All browser tests of the web console; make test runs a short form
make test-python    Only the Python package's checks and tests: ARGS="-k name"
make screenshots    Capture every page of the console in both themes, into console/screenshots
make verify         make test, plus rustdoc and hours of simulation: SEEDS=n
make fix            Apply clippy's fixes and format the code
make dist           Build a stripped binary and a separate symbols file
make check-deploy   Run the image and the Helm chart (needs root, Podman and Kubernetes binaries): BINARY=path
make sim            Simulate every world, for about ten minutes: FROM=n
                    Or select a run: WORLD=name SEED=n SEEDS=n ARGS=...
make mutants        Show that the simulator detects each bug in sim/mutants: ONLY=name,name
make drill-chaos    Kill, pause and partition real brokers under load: SEED=n DRILL_SECONDS=n RECORD=1
make drill-storage  Corrupt replicas and fill a volume under load: SEED=n DRILL_SECONDS=n RECORD=1
make drill-config   Roll out a good setting and several bad ones under load: SEED=n RECORD=1
make drill-upgrade  Upgrade, roll back and finalize under load: FROM=commit SEED=n RECORD=1
make drill-disks    Cut the power, fail and freeze disks under load: SEED=n DRILL_SECONDS=n RECORD=1
make drill-restore  Back up to S3 under load, and restore to one node and five (needs minio): DRILL_SECONDS=n
make drill-overload Run hostile clients against a broker with 512 MB: DRILL_SECONDS=n DRILL_BINARY=path
make audit          Check the dependencies' licences and security advisories (needs cargo-deny)
make fuzz           Run the coverage-guided fuzz targets (needs a C++ compiler): ONLY=name SECONDS_EACH=n
                    Replay a failure: ONLY=name INPUT=file
make proptest       Run the decoders' property tests with many more cases: CASES=n
make fuzz-http      Run Schemathesis against a real broker (needs Python 3): CASES=n
make compare        Install Kafka, NATS, Redis and RabbitMQ, and compare (needs Maven, a JDK and Go):
                    ROUNDS=n SECONDS_EACH=n ARGS=--help
make bench          Run a benchmark:
                      NAME=storage        the storage engine (default): ARGS=...
                      NAME=speed          throughput and latency: ROUNDS=n SECONDS_EACH=n ONLY=name
                      NAME=costs          the cost of idle topics, groups and connections: SCALE=divisor ONLY=name
                      NAME=scale          many ranges, topics and connections: SCALE=divisor
                      NAME=restart        recovery time after a kill: SEGMENTS=n
                      NAME=groups         consumer groups: GROUPS_SECONDS=n GROUPS_SCALE=divisor
                      NAME=replication    throughput with three replicas: SECONDS_EACH=n
                      NAME=slow-follower  one follower with a slow disk (needs strace): SLOW_MS=n ROUNDS=n
                      NAME=failover       producer pause when a primary is killed: ROUNDS=n
                      NAME=rolling-restart  worst delivery delay while each node restarts: ROUNDS=n
                      NAME=backup         backup and restore, against copying the files: MIB=n
                      NAME=python         the Python package against the Rust client: RECORDS=n ROUNDS=n
                      NAME=metadata       metadata throughput: SECONDS_EACH=n VNODES=n
                      NAME=console        console pages at scale, and their cost: ROUNDS=n SECONDS_EACH=n SCALE=divisor
endef

CARGO ?= cargo
NAME = storage
SEEDS ?= 12000
export SEEDS

.PHONY: help run check check-deploy test test-console screenshots verify fix dist sim mutants
.PHONY: drill-overload drill-chaos drill-storage drill-disks fuzz fuzz-http proptest audit bench
.PHONY: compare test-python drill-restore drill-config drill-upgrade

help:
	@:$(info $(HELP))

run check test test-console screenshots verify fix dist drill-chaos drill-storage drill-disks fuzz fuzz-http:
	@$(CARGO) xtask $@

proptest audit drill-overload drill-restore drill-config drill-upgrade:
	@$(CARGO) xtask $@

test-python:
	@$(CARGO) xtask $@ $(ARGS)

BINARY = target/dist/package/malachi

check-deploy:
	@unshare --net --mount python3 -B deploy/check/main.py $(BINARY)

# The benchmarks open thousands of connections.
bench:
	@ulimit -n 16384; $(CARGO) xtask bench $(NAME) $(ARGS)

compare:
	@$(MAKE) --no-print-directory bench NAME=compare

SIM = $(CARGO) run --release --locked --quiet --package malachi-sim --
flag = $(if $($2),--$1 $($2))

sim:
	@$(SIM) $(call flag,world,WORLD) $(call flag,seed,SEED) $(call flag,seeds,SEEDS) $(call flag,from,FROM) $(ARGS)

mutants:
	@$(CARGO) xtask mutants

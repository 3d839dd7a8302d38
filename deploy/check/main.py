"""`make check-deploy`: runs the commands of the container and Kubernetes guides, and checks the results.

Needs root and new network and mount namespaces. It pulls no image and uses no existing cluster or container.
"""

import json
import os
import re
import shutil
import sys
import tempfile
import threading
from contextlib import ExitStack
from pathlib import Path

import cluster
from tools import get, run, wait

ROOT = Path(__file__).resolve().parents[2]
TOOLS = """ps podman runc helm kubectl etcd kube-apiserver kube-controller-manager kube-scheduler promtool
    curl openssl ip strip kcat""".split()
# These settings also work inside a container, without systemd or the right to raise limits.
CONTAINERS_CONF = """
[containers]
default_ulimits = ["nofile=16384:16384", "nproc=4096:4096"]
log_driver = "k8s-file"
[network]
network_backend = "netavark"
network_config_dir = "{0}/networks"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
tmp_dir = "{0}/podman"
"""
STORAGE_CONF = '[storage]\ndriver = "vfs"\ngraphroot = "{0}/storage"\nrunroot = "{0}/run"\n'
# `kubectl exec` needs a real kubelet. The guide's own functions are carried from one section to the next.
SHELL = """
docker() { podman "$@"; }
kubectl() { if [ "${3-}" = exec ]; then podman exec -i "$5" "${@:7}"; else command kubectl "$@"; fi; }
repository=malachi
touch functions; . ./functions; trap 'declare -f > functions' EXIT
"""


def shell(script):
    return run("timeout 400 bash -euo pipefail -c", SHELL + script)


def follow(guide, heading):
    """Runs the shell blocks under a heading of a guide, and returns their output."""
    print(f"{guide}: {heading}", flush=True)
    text = (ROOT / "docs/operators" / guide).read_text()
    blocks = re.findall(r"```sh\n(.*?)```", text.split(f"\n## {heading}\n")[1].split("\n## ")[0], re.S)
    assert blocks, "the section has no commands"
    return shell("".join(blocks))


def enter(work, binary):
    """Makes `work` the working directory, and the only place where the tools keep state."""
    os.chdir(work)
    (work / "bin").mkdir()
    shutil.copy(binary, work / "bin/malachi")
    shutil.copy(ROOT / "Dockerfile", work)
    (work / "deploy").symlink_to(ROOT / "deploy")
    (work / "containers.conf").write_text(CONTAINERS_CONF.format(work))
    (work / "storage.conf").write_text(STORAGE_CONF.format(work))
    path = f"{work}/bin:{os.environ['PATH']}"
    os.environ.clear()
    os.environ.update(
        PATH=path,
        HOME=str(work),
        KUBECONFIG=f"{work}/kubeconfig",
        CONTAINERS_CONF=f"{work}/containers.conf",
        CONTAINERS_STORAGE_CONF=f"{work}/storage.conf",
        BUILDAH_FORMAT="docker",
        BUILDAH_ISOLATION="chroot",
    )
    run("ip link set lo up")
    # Podman finds its DNS server here, and must not share one with another network namespace.
    os.makedirs("/run/containers", exist_ok=True)
    run("mount -t tmpfs check /run/containers")


def check_image():
    follow("containers.md", "Build from a local binary")
    version = run("malachi --version").split()[1]
    [image] = json.loads(run(f"podman image inspect malachi:{version}"))
    print(f"the image has {image['Size'] / 1e6:.1f} MB")
    assert image["Size"] < 80e6, "the image is too large; is this a debug build?"
    assert follow("containers.md", "Run one broker").count("hello") == 2, "each protocol reads the record"
    run("podman healthcheck run malachi")
    run("podman stop malachi")
    assert run("podman inspect --format={{.State.ExitCode}},{{.Config.User}} malachi") == "0,10001:10001\n"


def check_kafka(service, port_name, domain, size):
    """Checks that a service's port gives Kafka clients an address in `domain` for each pod, and the records."""
    [port] = [port["port"] for port in get(f"service {service}")["spec"]["ports"] if port["name"] == port_name]
    addresses = [f"malachi-{number}.{domain}:{port}" for number in range(size)]
    brokers = json.loads(cluster.kcat(addresses[0], "-L -J"))["brokers"]
    assert sorted(broker["name"] for broker in brokers) == addresses, brokers
    assert len(cluster.kcat(addresses[0], "-C -t orders -e").splitlines()) == 1000


def check_cluster(size):
    """Checks the members, their zones and the guide's records. Returns the pods' ids."""
    pods = get("pods")["items"]
    nodes = json.loads(shell("admin cluster status --json"))["nodes"]
    zones = {pod["metadata"]["name"]: cluster.ZONES[pod["spec"]["nodeName"]] for pod in pods}
    assert len(nodes) == size and len(set(zones.values())) == 3, (nodes, zones)
    assert {node["name"].split("@")[0]: node["attributes"]["zone"] for node in nodes} == zones, nodes
    for name in zones:
        run(f"podman exec {name} malachi health")
        assert len(shell(f"pod={name} admin consume orders").splitlines()) == 1000
    check_kafka("malachi", "kafka", "malachi-headless.malachi.svc.cluster.local", size)
    return {pod["metadata"]["uid"] for pod in pods}


def check_chart(cleanup):
    run("helm lint --strict deploy/helm/malachi")
    assert "9092" not in run("helm template deploy/helm/malachi --set kafka.enabled=false")
    cluster.start_control_plane(cleanup)
    stop = threading.Event()
    kubelet = threading.Thread(target=cluster.kubelet, args=[stop])
    kubelet.start()
    cleanup.callback(lambda: (stop.set(), kubelet.join()))

    follow("kubernetes.md", "Create the secrets")
    run("kubectl label namespace malachi pod-security.kubernetes.io/enforce=restricted")
    mirror = "-s templates/mirror.yaml --set mirror.source=kafka:9092,mirror.secretName=source"
    Path("mirror.yaml").write_text(run(f"helm template -n malachi deploy/helm/malachi {mirror}"))
    run("kubectl apply --dry-run=server --warnings-as-errors -f mirror.yaml")
    follow("kubernetes.md", "Install")
    first_pods = check_cluster(3)
    assert len(json.loads(shell("admin ring --json"))["vnodes"]) == 3, "each pod has a vnode"
    wait(lambda: get("poddisruptionbudget malachi")["status"]["disruptionsAllowed"] == 1)
    follow("kubernetes.md", "Scale up")
    assert first_pods < check_cluster(4), "scaling up restarted a pod"
    follow("kubernetes.md", "Scale down")
    assert first_pods == check_cluster(3), "scaling down restarted a pod"
    follow("kubernetes.md", "Replace a volume")
    check_cluster(3)
    follow("kubernetes.md", "Clients outside Kubernetes")
    assert first_pods.isdisjoint(check_cluster(3)), "the rollout skipped a pod"
    shell("admin topic list --host malachi-2.brokers.example.com")
    check_kafka("malachi-0-external", "kafka-external", "brokers.example.com", 3)
    follow("kubernetes.md", "Monitor")
    Path("rules.json").write_text(json.dumps(get("prometheusrule malachi")["spec"]))
    run("promtool check rules rules.json")

    print("all pods restart at once, with new addresses", flush=True)
    run("kubectl -n malachi delete pods --all")
    shell("kubectl -n malachi rollout status statefulset/malachi")
    check_cluster(3)


def remove_containers():
    shell('for name in $(podman ps -a --format {{.Names}}); do podman logs "$name" &> "$name.log"; done')
    run("podman rm --all --force --time=0")


def main():
    binary = Path(sys.argv[1]).resolve()
    if missing := [tool for tool in [*TOOLS, str(binary)] if not shutil.which(tool)]:
        sys.exit(f"error: not found: {', '.join(missing)}; see docs/internals/certification.md")
    if run("ip address show up").strip():
        sys.exit("error: this needs a new network namespace; run `make check-deploy`")
    work = Path(tempfile.mkdtemp(prefix="malachi-"))
    print(f"after a failure, the logs stay in {work}")
    enter(work, binary)
    with ExitStack() as cleanup:
        cleanup.callback(remove_containers)
        check_image()
        check_chart(cleanup)
    # Each container's monitor runs `podman container cleanup` as it exits, which creates files there again.
    wait(lambda: str(work) not in run("ps -eww -o args"))
    shutil.rmtree(work)
    print("passed")


if __name__ == "__main__":
    main()
